#!/bin/sh
# Data, settings, audit logs and the user dmt are kept, even if the package is purged.
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
