#!/bin/sh
# Stop and disable the units when the package is removed. An upgrade leaves them running,
# because members must be restarted one at a time.
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
	systemctl disable --now dmt.service dmt-agent.service dmt-gateway.service || true
fi
