# Three nodes on one host.
#
#   deploy/build-image
#   docker-compose -f deploy/compose.yaml up -d
#   docker-compose -f deploy/compose.yaml exec node1 switchyard cluster status
#   docker-compose -f deploy/compose.yaml kill -s HUP node1 node2 node3    # reloads compose/switchyard.toml
#
# The components that compose/switchyard.toml declares connect to any of 127.0.0.1:8881, :8882, :8883.
# Connectors in other containers use TLS, on port 8887 of node1, node2 and node3.
# The API on :7381, :7382 and :7383 needs a client certificate: see docs/start/installation.md.
#
# The directory of the configuration is mounted, not the file: editors replace a file, and a container
# that had mounted it would go on seeing the old one.
x-environment: &environment
  # Passed on if you set it, for password = "${COMPONENT_PASSWORD}" in compose/switchyard.toml.
  COMPONENT_PASSWORD:
  # For commands that you run in a node's container.
  SWITCHYARD_API: https://localhost:7381
  SWITCHYARD_CACERT: /certificates/ca.pem
  SWITCHYARD_CERT: /certificates/operator.pem
  SWITCHYARD_KEY: /certificates/operator.key

x-container: &container
  image: ${SWITCHYARD_IMAGE:-switchyard:latest}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  depends_on:
    certificates: {condition: service_completed_successfully}
  # Without both keys, Docker takes the reload signal for a manual stop, and no longer restarts the node.
  restart: always
  stop_signal: SIGTERM
  # A node hands over its components and leaves the cluster before it exits.
  stop_grace_period: 60s

services:
  # Creates the CA and the certificates that are missing, and exits.
  certificates:
    <<: *container
    command: cluster certs --dir /var/lib/switchyard --days 3650 --node node1 --node node2 --node node3
    network_mode: none
    healthcheck: {disable: true}
    # A new volume at this path belongs to the image's user.
    volumes: ["certificates:/var/lib/switchyard"]
  node1:
    <<: *node
    hostname: node1
    environment: {<<: *environment, NODE: node1}
    networks:
      peers: {aliases: [node1.peers]}
      outside: {}
    volumes: ["./compose:/etc/switchyard:ro", "certificates:/certificates:ro", "node1:/var/lib/switchyard"]
    ports:
      - "127.0.0.1:${COMPONENT_PORT_1:-8881}:8888"
      - "127.0.0.1:${API_PORT_1:-7381}:7381"
      - "127.0.0.1:${HTTP_PORT_1:-7391}:7391"
  node2:
    <<: *node
    hostname: node2
    environment: {<<: *environment, NODE: node2}
    networks:
      peers: {aliases: [node2.peers]}
      outside: {}
    volumes: ["./compose:/etc/switchyard:ro", "certificates:/certificates:ro", "node2:/var/lib/switchyard"]
    ports:
      - "127.0.0.1:${COMPONENT_PORT_2:-8882}:8888"
      - "127.0.0.1:${API_PORT_2:-7382}:7381"
      - "127.0.0.1:${HTTP_PORT_2:-7392}:7391"
  node3:
    <<: *node
    hostname: node3
    environment: {<<: *environment, NODE: node3}
    networks:
      peers: {aliases: [node3.peers]}
      outside: {}
    volumes: ["./compose:/etc/switchyard:ro", "certificates:/certificates:ro", "node3:/var/lib/switchyard"]
    ports:
      - "127.0.0.1:${COMPONENT_PORT_3:-8883}:8888"
      - "127.0.0.1:${API_PORT_3:-7383}:7381"
      - "127.0.0.1:${HTTP_PORT_3:-7393}:7391"

networks:
  # Carries the traffic between nodes.
  peers:
    internal: true
  # Carries the published ports, uplinks, and components in other containers.
  outside: {}

volumes:
  # Any container that mounts this can administer the cluster.
  certificates: {}
  node1: {}
  node2: {}
  node3: {}
