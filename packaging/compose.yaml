# A standalone server in a container. Start it with: docker compose up -d
# Build the image with `make dist`, and load it as described in docs/operations/operating.md.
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
      # Treat users as untrusted (access.strict).
      WK_ACCESS_STRICTBYDEFAULT: "true"
      # The secret that your backend must send to the HTTP API, as `Authorization: Bearer SECRET`.
      WK_MANAGERTOKEN: ${MANAGER_TOKEN:?set MANAGER_TOKEN, for example to the output of openssl rand -hex 32}
      # Enable every chat feature that needs no other service.
      WK_MESSENGER: "true"
      # Attachments (docs/guide/files.md). Behind a TLS proxy, change the two public URLs before the first upload.
      WK_CLIENTAPI_ADDR: 0.0.0.0:5400
      WK_FILES_BUCKET: http://bucket:9000/chat
      WK_FILES_PUBLICBUCKET: http://${EXTERNAL_IP}:9000/chat
      WK_FILES_LINKBASE: http://${EXTERNAL_IP}:5400
      AWS_ACCESS_KEY_ID: wukongim
      AWS_SECRET_ACCESS_KEY: replaced-by-the-entrypoint
    entrypoint:
      - sh
      - -ec
      - |
        AWS_SECRET_ACCESS_KEY=$$(cat /secret/key)
        exec /home/app --config=/root/wukongim/wk.yaml --ignoreMissingConfig=true "$$@"
      - sh
    depends_on:
      bucket: {condition: service_healthy}
    volumes:
      # Holds the data and the optional configuration file wk.yaml.
      - ./wukongim:/root/wukongim
      - bucket-secret:/secret:ro
    ports:
      - "5100:5100" # TCP clients
      - "5200:5200" # WebSocket clients
      - "5400:5400" # Client API
      - "127.0.0.1:5001:5001" # HTTP API, for this host only. Other services in this file use http://wukongim:5001
    ulimits:
      nofile: 1048576
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1:5001/health
      interval: 10s
      timeout: 5s
      retries: 3
    stop_grace_period: 30s

  bucket:
    image: quay.io/minio/minio:RELEASE.2025-09-07T16-13-09Z
    restart: always
    # The first start generates the server's key, which may use only the attachments. The root password is new at each
    # start, and stays in this container. To use it, run: docker compose exec bucket mc admin info root
    entrypoint:
      - sh
      - -ec
      - |
        rm -f /tmp/ready
        test -s /secret/key || cat /proc/sys/kernel/random/uuid >/secret/key
        password=$$(cat /proc/sys/kernel/random/uuid)
        # MinIO treats each directory in its data directory as a bucket.
        mkdir -p /data/chat
        echo '{"Version": "2012-10-17", "Statement": [
          {"Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": ["arn:aws:s3:::chat"]},
          {"Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"],
           "Resource": ["arn:aws:s3:::chat/files/*"]}]}' >/tmp/policy.json
        set_up() {
          printf '%s\n' root "$$password" | mc alias set root http://127.0.0.1:9000 --api S3v4 &&
            mc admin policy create root attachments /tmp/policy.json &&
            printf '%s\n' wukongim "$$(cat /secret/key)" | mc admin user add root &&
            mc admin policy attach root attachments --user wukongim
        }
        (until set_up; do sleep 1; kill -0 $$$$; done; touch /tmp/ready) &
        MINIO_ROOT_USER=root MINIO_ROOT_PASSWORD=$$password exec minio server /data
    healthcheck:
      test: test -e /tmp/ready
      interval: 3s
      start_period: 2m
    environment:
      MINIO_BROWSER: "off"
    volumes:
      - ./bucket:/data
      - bucket-secret:/secret

  # Clients reach the bucket only through this proxy. Do not publish the bucket's own port.
  bucket-proxy:
    image: docker.io/library/nginx:stable-alpine
    restart: always
    depends_on:
      # nginx resolves the bucket's address only when it starts.
      bucket: {condition: service_healthy, restart: true}
    volumes:
      - ./nginx-bucket.conf:/etc/nginx/nginx.conf:ro
    ports:
      - "9000:9000" # Uploads and downloads with signed URLs

volumes:
  bucket-secret:
