#!/usr/bin/env bash
# Prints the path of MinIO, the S3 server that tests/external/s3 starts. Installs it on first use (scripts/conda.sh).
exec "$(dirname "${BASH_SOURCE[0]}")/conda.sh" minio-server=2025.01.20.14.49.07 minio
