# A standalone server in a container. Start it with: docker compose up -d
# Build the image with `make image`, and load it as described in docs/operations/operating.md.
# Compose files for the upstream WuKongIM image also work with this image: change only the image name.

services:
  wukongim:
    image: wukongim:latest
    restart: always
    environment:
      # The IP address or host name at which clients reach this host. The server advertises it to clients.
      WK_EXTERNAL_IP: ${EXTERNAL_IP:?set EXTERNAL_IP to the address at which clients reach this host}
      # Require a token from every client. Your backend registers tokens with POST /user/token.
      WK_TOKENAUTHON: "true"
      # The secret that your backend must send to the HTTP API, as `Authorization: Bearer SECRET`.
      WK_MANAGERTOKEN: ${MANAGER_TOKEN:?set MANAGER_TOKEN, for example to the output of openssl rand -hex 32}
    volumes:
      # Holds the data and the optional configuration file wk.yaml.
      - ./wukongim:/root/wukongim
    ports:
      - "5100:5100" # TCP clients
      - "5200:5200" # WebSocket clients
      - "127.0.0.1:5001:5001" # HTTP API, for this host only. Other services in this file use http://wukongim:5001
    ulimits:
      nofile: 1048576
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1:5001/health
      interval: 10s
      timeout: 5s
      retries: 3
    stop_grace_period: 30s
