# Any number of equal nodes, for programs in containers:
#
#   docker compose -p shoal -f deploy/compose/docker-compose.scale.yml up --build --scale node=5
#
# The cluster is formed when $SHOAL_EXPECT nodes (3) have started. Later nodes join by themselves.
# Programs on the network `shoal_clients` reach the nodes at node:7400 (`shoal` is the project's
# name, given by -p). Before you scale down, remove the nodes with the highest numbers from the
# cluster, one after the other:
#
#   docker compose -p shoal -f deploy/compose/docker-compose.scale.yml exec node shoal cluster leave shoal-node-5 --wait
#
# Use this only for trials. The data of a node is deleted with its container: `docker compose stop`
# keeps it, `down` does not. The nodes of docker-compose.yml keep their data, and clients outside of
# containers can reach them.
#
# Compose looks for `.env` beside this file. To use that of the root, add `--env-file .env`.

services:
  secret:
    extends: { file: ../../docker-compose.yml, service: secret }

  node:
    build: { context: ../.., target: "${SHOAL_BUILD_TARGET:-runtime}" }
    image: "shoal:${SHOAL_TAG:-dev}"
    restart: unless-stopped
    logging: { driver: json-file, options: { max-size: 20m, max-file: "5" } }
    depends_on: { secret: { condition: service_completed_successfully } }
    environment:
      SHOAL_LISTEN: 0.0.0.0:7400
      SHOAL_LOG:
      SHOAL_SEEDS: node:7400
      SHOAL_EXPECT: "${SHOAL_EXPECT:-3}"
      SHOAL_TRUSTED_PROXIES: 172.16.0.0/12,192.168.0.0/16,10.0.0.0/8
      # A node serves HTTP requests only for host names that it knows. `node` is the common name of
      # all nodes.
      SHOAL_WEB_ORIGINS: http://node:7400
      # These settings are for commands in a container. They connect to any of the nodes.
      SHOAL_NAME: node
      SHOAL_ADVERTISE_PEER: node:7400
      SHOAL_ADVERTISE_CLIENT: node:7400
    # Each node has the name of its container. A container does not know its name, so it asks the
    # network's DNS.
    entrypoint: [sh, -ec]
    command:
      - |
        name=$$(getent -s dns hosts "$$(hostname -i)" | awk '{ sub(/[.].*/, "", $$2); print $$2 }')
        SHOAL_NAME=$$name SHOAL_ZONE=$$name SHOAL_ADVERTISE_PEER=$$name:7400 SHOAL_ADVERTISE_CLIENT=$$name:7400 exec shoal server
    volumes: [/var/lib/shoal, "secret:/secret:ro"]
    networks: [clients]

networks:
  clients:

volumes:
  secret:
