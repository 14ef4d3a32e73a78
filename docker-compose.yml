# Three nodes. Clients and browsers on this machine reach them at 127.0.0.1:7400 to 7402:
#
#   docker compose up                      starts them, and prints links, the cluster's URL and a
#                                          first command
#   echo COMPOSE_PROFILES=five >> .env     makes later commands, including `down`, cover five nodes
#
# deploy/compose/docker-compose.scale.yml starts any number of nodes, for programs in containers.
#
# Nodes talk to each other on the network `ring`, and to clients on `edge`. So clients still reach a
# node that is disconnected from `ring`, as in a real network partition. Data is in named volumes.
# The cluster secret is $SHOAL_CLUSTER_SECRET; without that, one is created at the first start and
# kept in a volume.

x-image: &image
  build: { context: ., target: "${SHOAL_BUILD_TARGET:-runtime}" }
  image: "shoal:${SHOAL_TAG:-dev}"

x-node: &node
  <<: *image
  restart: unless-stopped
  depends_on: { secret: { condition: service_completed_successfully } }

x-environment: &environment
  # There are two seeds, because a seed that has lost its disk must learn from the other one that
  # the cluster exists.
  SHOAL_SEEDS: n1.ring:7400,n2.ring:7401
  SHOAL_EXPECT: "3"
  # Ports are published on this machine only. To a node, connections through them seem to come from
  # these networks.
  SHOAL_TRUSTED_PROXIES: 172.16.0.0/12,192.168.0.0/16,10.0.0.0/8
  # Allows pages that were loaded from one node to use the others, and pages that you develop on
  # this machine.
  SHOAL_WEB_ORIGINS: http://127.0.0.1:*,http://localhost:*,https://127.0.0.1:*,https://localhost:*

services:
  secret:
    <<: *image
    network_mode: none
    environment: { GIVEN: "${SHOAL_CLUSTER_SECRET:-}" }
    entrypoint: [sh, -ec]
    command:
      - |
        umask 077
        if [ -n "$$GIVEN" ]; then echo "$$GIVEN" >/secret/cluster; fi
        [ -s /secret/cluster ] || head -c 32 /dev/urandom | base64 >/secret/cluster
    volumes: ["secret:/secret"]

  n1:
    <<: *node
    environment:
      <<: *environment
      SHOAL_NAME: n1
      SHOAL_ZONE: n1
      SHOAL_LISTEN: 0.0.0.0:7400
      SHOAL_ADVERTISE_PEER: n1.ring:7400
      SHOAL_ADVERTISE_CLIENT: 127.0.0.1:7400,n1:7400
    ports: ["127.0.0.1:7400:7400/udp", "127.0.0.1:7400:7400"]
    volumes: ["n1:/var/lib/shoal", "secret:/secret:ro"]
    networks: { ring: { aliases: [n1.ring] }, edge: }

  n2:
    <<: *node
    environment:
      <<: *environment
      SHOAL_NAME: n2
      SHOAL_ZONE: n2
      SHOAL_LISTEN: 0.0.0.0:7401
      SHOAL_ADVERTISE_PEER: n2.ring:7401
      SHOAL_ADVERTISE_CLIENT: 127.0.0.1:7401,n2:7401
    ports: ["127.0.0.1:7401:7401/udp", "127.0.0.1:7401:7401"]
    volumes: ["n2:/var/lib/shoal", "secret:/secret:ro"]
    networks: { ring: { aliases: [n2.ring] }, edge: }

  n3:
    <<: *node
    environment:
      <<: *environment
      SHOAL_NAME: n3
      SHOAL_ZONE: n3
      SHOAL_LISTEN: 0.0.0.0:7402
      SHOAL_ADVERTISE_PEER: n3.ring:7402
      SHOAL_ADVERTISE_CLIENT: 127.0.0.1:7402,n3:7402
    ports: ["127.0.0.1:7402:7402/udp", "127.0.0.1:7402:7402"]
    volumes: ["n3:/var/lib/shoal", "secret:/secret:ro"]
    networks: { ring: { aliases: [n3.ring] }, edge: }

  n4:
    <<: *node
    profiles: [five]
    environment:
      <<: *environment
      SHOAL_NAME: n4
      SHOAL_ZONE: n4
      SHOAL_LISTEN: 0.0.0.0:7403
      SHOAL_ADVERTISE_PEER: n4.ring:7403
      SHOAL_ADVERTISE_CLIENT: 127.0.0.1:7403,n4:7403
    ports: ["127.0.0.1:7403:7403/udp", "127.0.0.1:7403:7403"]
    volumes: ["n4:/var/lib/shoal", "secret:/secret:ro"]
    networks: { ring: { aliases: [n4.ring] }, edge: }

  n5:
    <<: *node
    profiles: [five]
    environment:
      <<: *environment
      SHOAL_NAME: n5
      SHOAL_ZONE: n5
      SHOAL_LISTEN: 0.0.0.0:7404
      SHOAL_ADVERTISE_PEER: n5.ring:7404
      SHOAL_ADVERTISE_CLIENT: 127.0.0.1:7404,n5:7404
    ports: ["127.0.0.1:7404:7404/udp", "127.0.0.1:7404:7404"]
    volumes: ["n5:/var/lib/shoal", "secret:/secret:ro"]
    networks: { ring: { aliases: [n5.ring] }, edge: }

  # Creates the keyspaces of `shoal dev` and prints the greeting. It then stays for the commands of
  # deploy/compose/shoal, which thus work while any node is down.
  cli:
    <<: *node
    depends_on: [n1, n2, n3]
    environment:
      # Without a URL, commands connect to these addresses.
      SHOAL_ADVERTISE_CLIENT: n1:7400,n2:7401,n3:7402
      LOG_TOKEN: "${SHOAL_LOG_TOKEN:-on}"
      KEYSPACES: |
        app --conflict siblings
        cache --conflict lww --layout key
        core --consistent
        docs --conflict delete_wins
    entrypoint: [sh, -ec]
    command:
      - |
        trap 'exit 0' TERM INT
        rm -f /tmp/greeted
        until shoal healthcheck >/dev/null; do sleep 1; done
        echo "$$KEYSPACES" | while read -r name options; do
          [ -z "$$name" ] || shoal keyspace show "$$name" >/dev/null 2>&1 || shoal keyspace create "$$name" $$options >/dev/null
        done

        # Logs get copied. So this token expires, ends at the next start, and cannot create other
        # tokens.
        tokens=$$(shoal token list)
        for id in $$(echo "$$tokens" | awk '$$2 == "compose-log" { print $$1 }'); do shoal token revoke "$$id"; done
        token=
        if [ "$$LOG_TOKEN" = on ]; then
          grants=$$(echo "$$KEYSPACES" | awk 'NF { print "--grant write:" $$1 }')
          created=$$(shoal --json token create compose-log --expires-in 86400 --grant 'read:*' $$grants)
          token=$$(echo "$$created" | sed 's/.*"token":"\([^"]*\)".*/\1/')
        fi
        url=$$(shoal connect-info)

        cat <<END
        Console  http://127.0.0.1:7400/console/$${token:+#token=$$token}
        Demo     http://127.0.0.1:7400/demo/$${token:+#token=$$token}
        $${token:+         For 24 hours, this token reads all data and writes the examples. SHOAL_LOG_TOKEN=off omits it.}

        Try, in another terminal in this directory:
          export PATH="\$$PWD/deploy/compose:\$$PATH"
          shoal status

        For programs on this machine, in Rust, Python or JavaScript:
          export SHOAL_URL='$$url'
          export SHOAL_TOKEN=\$$(shoal token create me --grant 'write:*')
        END
        touch /tmp/greeted
        sleep infinity & wait
    healthcheck: { test: [CMD, test, -e, /tmp/greeted], start_period: 2m }
    working_dir: /mnt
    volumes: ["secret:/secret:ro", "./examples:/mnt/examples:ro"]
    networks: [edge]

networks:
  ring: { internal: true }
  edge:

volumes:
  secret:
  n1:
  n2:
  n3:
  n4:
  n5:
