# Adds the development login, and applies a policy (docs/guides/login.md#the-development-login):
#
#   SHOAL_POLICY=./policy.toml docker compose -f docker-compose.yml -f deploy/compose/docker-compose.login.yml up --build
#
# Every program of this machine can then log in as any user. A real provider needs only
# `shoal policy apply`.
#
# Compose resolves the paths in this file from the first file of the command, and so from the root.

services:
  # The policy creates the keyspaces that it names.
  cli:
    environment: { KEYSPACES: "" }

  login:
    build: { context: ., target: "${SHOAL_BUILD_TARGET:-runtime}" }
    image: "shoal:${SHOAL_TAG:-dev}"
    command: [dev, login, --policy, /policy.toml, --listen, "0.0.0.0:7399", --via, "n1:7400"]
    restart: unless-stopped
    logging: { driver: json-file, options: { max-size: 20m, max-file: "5" } }
    depends_on: { n1: { condition: service_healthy } }
    healthcheck: { disable: true }
    ports: ["127.0.0.1:7399:7399"]
    volumes: ["secret:/secret:ro", "${SHOAL_POLICY:?the path of a policy, such as ./policy.toml}:/policy.toml:ro"]
    networks: [edge]
