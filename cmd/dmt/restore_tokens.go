package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
)

// validTokensWarning returns a warning that lists the valid tokens after a restore or recovery. Both undo
// all token changes made after the point that since describes.
func validTokensWarning(list []storage.Token, since string, now time.Time) string {
	const reset = `"dmt token reset --dir DIR" creates an admin token`
	if len(list) == 0 {
		return fmt.Sprintf("warning: this cluster has no tokens and requires none, even if some were created after %s; %s", since, reset)
	}
	valid := func(expiresMs int64) bool { return expiresMs == 0 || now.UnixMilli() < expiresMs }
	var names []string
	for _, t := range list {
		if valid(t.ExpiresMs) && slices.ContainsFunc(t.Secrets, func(s storage.Secret) bool { return valid(s.ExpiresMs) }) {
			names = append(names, fmt.Sprintf("%s (%s)", t.Name, t.Role))
		}
	}
	if len(names) == 0 {
		return fmt.Sprintf("warning: all tokens have expired, and those created after %s are gone; %s", since, reset)
	}
	return fmt.Sprintf("warning: these tokens are valid, even if they were revoked or rotated after %s: %s\n"+
		"Revoke or rotate such tokens again. Newer tokens and secrets are gone; %s.", since, strings.Join(names, ", "), reset)
}
