# The values with which every test installs the chart.
image: {repository: wukongim}
secrets:
  clusterSecret: the cluster secret of this test
  managerToken: first-token
# The pods share the loopback interface with other tests, which may need the ports of the console and the chat page.
config: {shards: 1, manager.on: false, demo.on: false}
# A hook that gave up would hide that it never succeeds.
stopWaitSeconds: 3600
