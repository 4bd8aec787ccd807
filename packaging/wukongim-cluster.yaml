# The settings for a node of a three-node cluster. Append them to /etc/wukongim/wukongim.yaml on each host. Also set
# cluster.secret and managerToken there, with the same values on all hosts. See docs/operations/cluster.md.

# Change these two values on each host. Use the host's address on the private network.
cluster.nodeId: 1001
cluster.addr: 10.0.0.1:11110

cluster.initNodes: [1001@10.0.0.1, 1002@10.0.0.2, 1003@10.0.0.3]
