# Three nodes on one host: docker compose -f cluster/compose/compose.yaml up --build
# Then, with the same -f:
#   docker compose exec node1 txndb sql -e '\password'
#   docker compose cp node1:/certs/ca.crt .
#   psql 'postgresql://root@127.0.0.1:7432/defaultdb?sslmode=verify-full&sslrootcert=ca.crt'
#   docker compose exec node1 txndb backup create /backups
# This writes the certificate with which Prometheus scrapes the nodes into the current directory:
#   docker compose run --rm -T certs \
#     'txndb cert client monitoring --ca /ca --out /tmp/c >&2; cd /tmp/c; tar cf - *' | tar xf -
# node1 founds the cluster once, and records that in /backups/.founded. To found another one, delete that file.
# A node that loses its volume joins the others as a new member; then remove the old one with `txndb node decommission`.
# No node depends on another's health: after a full stop none is healthy alone.
name: txndb

x-node: &node
  image: txndb
  pull_policy: never # the service certs builds the image; it is in no registry
  restart: unless-stopped
  stop_grace_period: 30s
  environment: { TXNDB_URL: "txndb://%2Fdata:7432" } # commands in a container use the socket in /data
  mem_limit: 4g # see Memory in cluster/README.md
  depends_on: { certs: { condition: service_completed_successfully } }

services:
  certs: # makes the authority once, and renews the nodes' certificate at each `up`
    <<: *node
    build: { context: ../.., dockerfile: cluster/compose/Dockerfile }
    restart: "no"
    depends_on: {}
    entrypoint: [sh, -ec]
    command:
      - |
        [ -e /ca/ca.key ] || txndb cert ca --ca /ca
        txndb cert node node1 node2 node3 --ca /ca --out /certs --renew
    volumes: ["ca:/ca", "certs:/certs"]
  node1:
    <<: *node
    hostname: node1
    entrypoint:
      - sh
      - -c
      - '[ -e /backups/.founded ] || set -- "$$@" --init --ready-file /backups/.founded; exec txndb "$$@"'
      - txndb
    command: start --data /data --sql 0.0.0.0:7432 --rpc 0.0.0.0:7433 --http 0.0.0.0:7480 --advertise node1:7433 --join node1:7433,node2:7433,node3:7433 --certs /certs
    ports: ["127.0.0.1:7432:7432", "127.0.0.1:7480:7480"]
    volumes: ["node1:/data", "certs:/certs:ro", "backups:/backups"]
  node2:
    <<: *node
    hostname: node2
    command: start --data /data --sql 0.0.0.0:7432 --rpc 0.0.0.0:7433 --http 0.0.0.0:7480 --advertise node2:7433 --join node1:7433,node2:7433,node3:7433 --certs /certs
    ports: ["127.0.0.1:7532:7432"]
    volumes: ["node2:/data", "certs:/certs:ro", "backups:/backups"]
  node3:
    <<: *node
    hostname: node3
    command: start --data /data --sql 0.0.0.0:7432 --rpc 0.0.0.0:7433 --http 0.0.0.0:7480 --advertise node3:7433 --join node1:7433,node2:7433,node3:7433 --certs /certs
    ports: ["127.0.0.1:7632:7432"]
    volumes: ["node3:/data", "certs:/certs:ro", "backups:/backups"]

volumes: { backups: {}, ca: {}, certs: {}, node1: {}, node2: {}, node3: {} }
