# Three nodes on one machine, and a product that uses the first of them.
# docs/cluster/containers.md says how to make the secret, and how to start, upgrade and change this cluster.

x-container: &container
  image: localhost/raftcluster
  pull_policy: never
  restart: always
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges"]

x-node: &node
  <<: *container
  environment:
    RAFTCLUSTER_NAME: mail
    RAFTCLUSTER_PEERS: node1,node2,node3
    RAFTCLUSTER_SECRET_FILE: /run/secrets/raftcluster
    RAFTCLUSTER_WORKERS: /run/raftcluster/workers.sock
    RAFTCLUSTER_WORKERS_GROUP: raftcluster
  secrets: [raftcluster]
  tmpfs: [/tmp]
  # A node that stops hands over its leadership, its vote and its held mail.
  stop_grace_period: 60s
  # Compose restarts no unhealthy container, so "healthy" can mean ready here. `docker compose up --wait` waits for it.
  healthcheck:
    test: probe ready
    interval: 10s
    timeout: 5s
    start_period: 120s # A node that has lost its data waits a minute before it replaces itself.

services:
  # The policy port, 10023, is neither encrypted nor authenticated, and 9778 is the status page.
  # Without an address before them, the ports would be open to the world, whatever the host's firewall says.
  node1:
    <<: *node
    build:
      context: ../..
      dockerfile: examples/containers/Dockerfile
    container_name: node1
    volumes: ["node1-data:/data", "node1-marks:/marks", "node1-socket:/run/raftcluster"]
    ports: ["127.0.0.1:10041:10023", "127.0.0.1:9781:9778"]

  node2:
    <<: *node
    container_name: node2
    volumes: ["node2-data:/data", "node2-marks:/marks", "node2-socket:/run/raftcluster"]
    ports: ["127.0.0.1:10042:10023", "127.0.0.1:9782:9778"]

  node3:
    <<: *node
    container_name: node3
    volumes: ["node3-data:/data", "node3-marks:/marks", "node3-socket:/run/raftcluster"]
    ports: ["127.0.0.1:10043:10023", "127.0.0.1:9783:9778"]

  # Put your own product here. It needs the library, but neither the secret nor the node's data.
  product:
    <<: *container
    container_name: product
    entrypoint: [tini, --, python3]
    command: [/product.py]
    # Any user in the node's group may call it.
    user: "10000:9777"
    # Mount the socket's folder and not its file, because the node makes a new file at each start.
    volumes: ["node1-socket:/run/raftcluster:ro", "./product.py:/product.py:ro,z"]
    healthcheck:
      test: [NONE]

secrets:
  raftcluster:
    file: ./raftcluster.secret

# These names are the same whatever this folder is called, so a new checkout finds the data again.
networks:
  default: {name: raftcluster}

volumes:
  node1-data: {name: node1-data}
  node1-marks: {name: node1-marks}
  node1-socket: {name: node1-socket}
  node2-data: {name: node2-data}
  node2-marks: {name: node2-marks}
  node2-socket: {name: node2-socket}
  node3-data: {name: node3-data}
  node3-marks: {name: node3-marks}
  node3-socket: {name: node3-socket}
