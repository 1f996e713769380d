package cli

import (
	"runtime/debug"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// Version returns the release, followed by "+" and the commit if that is known. The commit tells apart
// the builds that the members of a cluster run.
func Version() string {
	if commit := Commit(); commit != "" {
		return release.Current + "+" + commit
	}
	return release.Current
}

// pseudoVersion matches the end of a Go pseudo-version and captures its commit hash.
var pseudoVersion = lazy.Regexp(`[-.]\d{14}-([0-9a-f]{12})(\+|$)`)

// Commit returns the abbreviated hash of the commit that the binary was built from. It is empty for
// a binary installed from a tagged version, or built without git.
func Commit() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			return s.Value[:min(len(s.Value), 12)]
		}
	}
	if m := pseudoVersion().FindStringSubmatch(info.Main.Version); m != nil {
		return m[1]
	}
	return ""
}
