# A three-node cluster on one host. Start it with: docker compose -f compose-cluster.yaml up -d
# The cluster tolerates the failure of one container. To tolerate the failure of a host, run each node on its own host.
# See docs/operations/cluster.md.

x-shared: &shared
  WK_CLUSTER_INITNODES: 1001@node1 1002@node2 1003@node3
  WK_CLUSTER_SECRET: ${CLUSTER_SECRET:?set CLUSTER_SECRET, for example to the output of openssl rand -hex 32}
  WK_MANAGERTOKEN: ${MANAGER_TOKEN:?set MANAGER_TOKEN, for example to the output of openssl rand -hex 32}
  WK_TOKENAUTHON: "true"
  # Treat users as untrusted (access.strict), unless the cluster was created with other rules.
  WK_ACCESS_STRICTBYDEFAULT: "true"
  WK_EXTERNAL_IP: ${EXTERNAL_IP:?set EXTERNAL_IP to the address at which clients reach this host}
  WK_DRAINTIME: ${DRAIN_SECONDS:-30}s

x-node: &node
  image: wukongim:latest
  restart: always
  ulimits:
    nofile: 1048576
  healthcheck:
    test: wget -q -O /dev/null http://127.0.0.1:5001/health
    interval: 10s
    timeout: 5s
    retries: 3
  # The drain time, plus one minute for the shutdown.
  stop_grace_period: 1m${DRAIN_SECONDS:-30}s

# Port 11110 is not published, because it carries the unencrypted traffic between nodes.
services:
  node1:
    <<: *node
    environment:
      <<: *shared
      WK_CLUSTER_NODEID: "1001"
      WK_EXTERNAL_TCPADDR: ${EXTERNAL_IP}:5100
      WK_EXTERNAL_WSADDR: ws://${EXTERNAL_IP}:5200
    volumes: ["./node1:/root/wukongim"]
    ports: ["5100:5100", "5200:5200", "127.0.0.1:5001:5001"]
  node2:
    <<: *node
    environment:
      <<: *shared
      WK_CLUSTER_NODEID: "1002"
      WK_EXTERNAL_TCPADDR: ${EXTERNAL_IP}:5101
      WK_EXTERNAL_WSADDR: ws://${EXTERNAL_IP}:5201
    volumes: ["./node2:/root/wukongim"]
    ports: ["5101:5100", "5201:5200", "127.0.0.1:5002:5001"]
  node3:
    <<: *node
    environment:
      <<: *shared
      WK_CLUSTER_NODEID: "1003"
      WK_EXTERNAL_TCPADDR: ${EXTERNAL_IP}:5102
      WK_EXTERNAL_WSADDR: ws://${EXTERNAL_IP}:5202
    volumes: ["./node3:/root/wukongim"]
    ports: ["5102:5100", "5202:5200", "127.0.0.1:5003:5001"]
