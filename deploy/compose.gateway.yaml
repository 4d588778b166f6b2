# Adds biboumi with a standby to the nodes of compose.yaml. See docs/guides/containers.md.
#
#   docker-compose -f deploy/compose.yaml -f deploy/compose.gateway.yaml up -d
#
# The gateway's image is unchanged: the connector comes from a volume, and replaces its entry point.
x-gateway: &gateway
  image: ${GATEWAY_IMAGE:?set it to the image of your gateway}
  depends_on:
    connector: {condition: service_completed_successfully}
  entrypoint:
    - /opt/switchyard/switchyard
    - connect
    - --domain=irc.chat.example
    - --listen=127.0.0.1:5347
    - --http=127.0.0.1:7392
    - --password-file=/etc/gateway/irc.secret
    - --ca=/etc/gateway/ca.pem
    - --node=node1:8887,node2:8887,node3:8887
    - --
  # The image's own entry point and command. They run only in the active container.
  command: [biboumi, /etc/gateway/biboumi.cfg]
  # A standby is healthy too.
  healthcheck:
    test: [CMD, /opt/switchyard/switchyard, health, "--http=127.0.0.1:7392"]
    interval: 2s
    timeout: 5s
    retries: 5
    start_period: 60s
  restart: always
  stop_signal: SIGTERM
  # The connector drains the gateway before it stops it.
  stop_grace_period: 30s
  # The group that may read compose/irc.
  group_add: ["65532"]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [outside]
  # Both copies have one database. Only the active one opens it.
  volumes: ["connector:/opt/switchyard:ro", "./compose/irc:/etc/gateway:ro", "gateway:/var/lib/biboumi"]

services:
  # Copies the static binary into the volume, and exits.
  connector:
    image: ${SWITCHYARD_IMAGE:-switchyard:latest}
    command: connect --copy-to /var/lib/switchyard
    network_mode: none
    healthcheck: {disable: true}
    # A new volume at this path belongs to the image's user.
    volumes: ["connector:/var/lib/switchyard"]
  gateway1: *gateway
  gateway2: *gateway

volumes:
  connector: {}
  gateway: {}
