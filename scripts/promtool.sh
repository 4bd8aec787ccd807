#!/usr/bin/env bash
# Prints the path of promtool, which tests/external/prometheus uses to check the alert rules and dashboard queries.
# Depending on the distribution, promtool has its own package or is a part of the package prometheus.
set -euo pipefail

debian="$(dirname "${BASH_SOURCE[0]}")/debian.sh"
command -v promtool || "$debian" prometheus usr/bin/promtool 2>/dev/null || "$debian" promtool usr/bin/promtool
