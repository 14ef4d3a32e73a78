# Nine nodes in the regions eu, us and ap (docs/operations/regions.md), at 127.0.0.1:7400 to 7408:
#
#   export COMPOSE_FILE=deploy/compose/docker-compose.regions.yml COMPOSE_PROJECT_NAME=regions PATH="$PWD/deploy/compose:$PATH"
#   docker compose up --detach --wait
#   shoal keyspace create shop --conflict delete_wins --regions eu,us,ap
#   shoal region status
#   docker compose pause n3 n6 n9      the region ap fails; `unpause` brings it back
#
# The links have no delay. For that, use `shoal dev --regions eu,us,ap`.
#
# Compose looks for `.env` beside this file. To use that of the root, add `--env-file .env`.

x-node: &node
  build: { context: ../.., target: "${SHOAL_BUILD_TARGET:-runtime}" }
  image: "shoal:${SHOAL_TAG:-dev}"
  restart: unless-stopped
  logging: { driver: json-file, options: { max-size: 20m, max-file: "5" } }
  depends_on: { secret: { condition: service_completed_successfully } }
  networks: [edge]

x-environment: &environment
  SHOAL_SEEDS: n1:7400,n2:7401,n3:7402
  # Keyspaces without --regions are stored in the regions of the founders, so all nodes are awaited.
  SHOAL_EXPECT: "9"
  SHOAL_TRUSTED_PROXIES: 172.16.0.0/12,192.168.0.0/16,10.0.0.0/8
  SHOAL_WEB_ORIGINS: http://127.0.0.1:*,http://localhost:*,https://127.0.0.1:*,https://localhost:*
  SHOAL_LOG:

services:
  secret:
    extends: { file: ../../docker-compose.yml, service: secret }

  # Runs the commands of deploy/compose/shoal.
  cli:
    <<: *node
    environment: { SHOAL_ADVERTISE_CLIENT: "n1:7400,n2:7401,n3:7402" }
    entrypoint: [sh, -c, "trap 'exit 0' TERM INT; sleep infinity & wait"]
    healthcheck: { test: [CMD, shoal, healthcheck], start_period: 2m }
    volumes: ["secret:/secret:ro"]

  n1:
    <<: *node
    environment: { <<: *environment, SHOAL_REGION: eu, SHOAL_NAME: n1, SHOAL_ZONE: n1, SHOAL_LISTEN: "0.0.0.0:7400",
                   SHOAL_ADVERTISE_PEER: "n1:7400", SHOAL_ADVERTISE_CLIENT: "127.0.0.1:7400,n1:7400" }
    ports: ["127.0.0.1:7400:7400/udp", "127.0.0.1:7400:7400"]
    volumes: ["n1:/var/lib/shoal", "secret:/secret:ro"]

  n2:
    <<: *node
    environment: { <<: *environment, SHOAL_REGION: us, SHOAL_NAME: n2, SHOAL_ZONE: n2, SHOAL_LISTEN: "0.0.0.0:7401",
                   SHOAL_ADVERTISE_PEER: "n2:7401", SHOAL_ADVERTISE_CLIENT: "127.0.0.1:7401,n2:7401" }
    ports: ["127.0.0.1:7401:7401/udp", "127.0.0.1:7401:7401"]
    volumes: ["n2:/var/lib/shoal", "secret:/secret:ro"]

  n3:
    <<: *node
    environment: { <<: *environment, SHOAL_REGION: ap, SHOAL_NAME: n3, SHOAL_ZONE: n3, SHOAL_LISTEN: "0.0.0.0:7402",
                   SHOAL_ADVERTISE_PEER: "n3:7402", SHOAL_ADVERTISE_CLIENT: "127.0.0.1:7402,n3:7402" }
    ports: ["127.0.0.1:7402:7402/udp", "127.0.0.1:7402:7402"]
    volumes: ["n3:/var/lib/shoal", "secret:/secret:ro"]

  n4:
    <<: *node
    environment: { <<: *environment, SHOAL_REGION: eu, SHOAL_NAME: n4, SHOAL_ZONE: n4, SHOAL_LISTEN: "0.0.0.0:7403",
                   SHOAL_ADVERTISE_PEER: "n4:7403", SHOAL_ADVERTISE_CLIENT: "127.0.0.1:7403,n4:7403" }
    ports: ["127.0.0.1:7403:7403/udp", "127.0.0.1:7403:7403"]
    volumes: ["n4:/var/lib/shoal", "secret:/secret:ro"]

  n5:
    <<: *node
    environment: { <<: *environment, SHOAL_REGION: us, SHOAL_NAME: n5, SHOAL_ZONE: n5, SHOAL_LISTEN: "0.0.0.0:7404",
                   SHOAL_ADVERTISE_PEER: "n5:7404", SHOAL_ADVERTISE_CLIENT: "127.0.0.1:7404,n5:7404" }
    ports: ["127.0.0.1:7404:7404/udp", "127.0.0.1:7404:7404"]
    volumes: ["n5:/var/lib/shoal", "secret:/secret:ro"]

  n6:
    <<: *node
    environment: { <<: *environment, SHOAL_REGION: ap, SHOAL_NAME: n6, SHOAL_ZONE: n6, SHOAL_LISTEN: "0.0.0.0:7405",
                   SHOAL_ADVERTISE_PEER: "n6:7405", SHOAL_ADVERTISE_CLIENT: "127.0.0.1:7405,n6:7405" }
    ports: ["127.0.0.1:7405:7405/udp", "127.0.0.1:7405:7405"]
    volumes: ["n6:/var/lib/shoal", "secret:/secret:ro"]

  n7:
    <<: *node
    environment: { <<: *environment, SHOAL_REGION: eu, SHOAL_NAME: n7, SHOAL_ZONE: n7, SHOAL_LISTEN: "0.0.0.0:7406",
                   SHOAL_ADVERTISE_PEER: "n7:7406", SHOAL_ADVERTISE_CLIENT: "127.0.0.1:7406,n7:7406" }
    ports: ["127.0.0.1:7406:7406/udp", "127.0.0.1:7406:7406"]
    volumes: ["n7:/var/lib/shoal", "secret:/secret:ro"]

  n8:
    <<: *node
    environment: { <<: *environment, SHOAL_REGION: us, SHOAL_NAME: n8, SHOAL_ZONE: n8, SHOAL_LISTEN: "0.0.0.0:7407",
                   SHOAL_ADVERTISE_PEER: "n8:7407", SHOAL_ADVERTISE_CLIENT: "127.0.0.1:7407,n8:7407" }
    ports: ["127.0.0.1:7407:7407/udp", "127.0.0.1:7407:7407"]
    volumes: ["n8:/var/lib/shoal", "secret:/secret:ro"]

  n9:
    <<: *node
    environment: { <<: *environment, SHOAL_REGION: ap, SHOAL_NAME: n9, SHOAL_ZONE: n9, SHOAL_LISTEN: "0.0.0.0:7408",
                   SHOAL_ADVERTISE_PEER: "n9:7408", SHOAL_ADVERTISE_CLIENT: "127.0.0.1:7408,n9:7408" }
    ports: ["127.0.0.1:7408:7408/udp", "127.0.0.1:7408:7408"]
    volumes: ["n9:/var/lib/shoal", "secret:/secret:ro"]

networks:
  edge:

volumes: { secret: {}, n1: {}, n2: {}, n3: {}, n4: {}, n5: {}, n6: {}, n7: {}, n8: {}, n9: {} }
