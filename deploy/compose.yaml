# Three nodes on one host.
#
#   deploy/build-image
#   docker-compose -f deploy/compose.yaml up -d
#   docker-compose -f deploy/compose.yaml exec node1 switchyard cluster status
#   docker-compose -f deploy/compose.yaml kill -s HUP      # after a change of compose/switchyard.toml
#
# Components connect to any of 127.0.0.1:8881, :8882, :8883 with the password in COMPONENT_PASSWORD,
# or with their own if compose/switchyard.toml declares them as a [[component]].
# Programs ask the API on :7381, :7382, :7383. On several hosts: one of these services on each, with
# addresses that the others reach in `cluster.advertise` and `cluster.members`.
#
# The directory of the configuration is mounted, not the file: editors replace a file, and a container
# that had mounted it would go on seeing the old one.
x-environment: &environment
  COMPONENT_PASSWORD: ${COMPONENT_PASSWORD:-change-me}

x-node: &node
  image: ${SWITCHYARD_IMAGE:-switchyard:latest}
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # A node says goodbye to its components and to the cluster before it ends.
  stop_grace_period: 60s

services:
  node1:
    <<: *node
    hostname: node1
    environment: {<<: *environment, NODE: node1}
    networks:
      peers: {aliases: [node1.peers]}
      outside: {}
    volumes: ["./compose:/etc/switchyard:ro", "node1:/var/lib/switchyard"]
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
    volumes: ["./compose:/etc/switchyard:ro", "node2:/var/lib/switchyard"]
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
    volumes: ["./compose:/etc/switchyard:ro", "node3:/var/lib/switchyard"]
    ports:
      - "127.0.0.1:${COMPONENT_PORT_3:-8883}:8888"
      - "127.0.0.1:${API_PORT_3:-7383}:7381"
      - "127.0.0.1:${HTTP_PORT_3:-7393}:7391"

networks:
  # The nodes among themselves: no way in or out.
  peers:
    internal: true
  # Carries what is published above.
  outside: {}

volumes:
  node1: {}
  node2: {}
  node3: {}
