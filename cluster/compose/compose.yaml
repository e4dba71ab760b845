# Three nodes on one host: docker compose -f cluster/compose/compose.yaml up --build
# Then: psql postgresql://root@127.0.0.1:7432/defaultdb
# The network between the containers is private, so --insecure; SQL is published on the host's loopback only.
# No node depends on another's health: after a full stop none is healthy alone.
name: txndb

x-node: &node
  image: txndb
  build:
    context: ../..
    dockerfile: cluster/compose/Dockerfile
  restart: unless-stopped
  stop_grace_period: 30s

services:
  node1:
    <<: *node
    hostname: node1
    command: start --data /data --sql 0.0.0.0:7432 --rpc 0.0.0.0:7433 --http 0.0.0.0:7480 --advertise node1:7433 --insecure
    ports: ["127.0.0.1:7432:7432", "127.0.0.1:7480:7480"]
    volumes: ["node1:/data"]
  node2:
    <<: *node
    hostname: node2
    command: start --data /data --sql 0.0.0.0:7432 --rpc 0.0.0.0:7433 --http 0.0.0.0:7480 --advertise node2:7433 --join node1:7433 --insecure
    ports: ["127.0.0.1:7532:7432"]
    volumes: ["node2:/data"]
  node3:
    <<: *node
    hostname: node3
    command: start --data /data --sql 0.0.0.0:7432 --rpc 0.0.0.0:7433 --http 0.0.0.0:7480 --advertise node3:7433 --join node1:7433 --insecure
    ports: ["127.0.0.1:7632:7432"]
    volumes: ["node3:/data"]

volumes: { node1: {}, node2: {}, node3: {} }
