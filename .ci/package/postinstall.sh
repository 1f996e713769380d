#!/bin/sh
# The units run as the user dmt. They are not started, because a member must be configured first.
set -e
if command -v systemd-sysusers >/dev/null; then
	systemd-sysusers dmt.conf
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
