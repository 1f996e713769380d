// Package release names the release of this source tree, and decides which peers it works with.
package release

import (
	"fmt"
	"slices"
)

const (
	// Current equals the first heading of the changelog, and names the packages.
	Current = "0.12.0"

	// OldestPeer is the oldest release of a member or gateway that this one works with. An older one ignores fields
	// that it does not know, and so can return a wrong result without an error.
	OldestPeer = "0.11.0"

	// Header is the HTTP header in which a member or gateway states its release. A peer without it is too old.
	Header = "Dmt-Release"
)

// TooOldError reports a member or gateway that is older than OldestPeer.
type TooOldError struct {
	Peer    string // such as "member a" or an address
	Version string // as the peer has reported it; empty if it has sent no Header
}

func (e *TooOldError) Error() string {
	cause := fmt.Sprintf("runs version %.40q", e.Version)
	if e.Version == "" {
		cause = "runs an old release, unless a proxy removes the header " + Header
	}
	return fmt.Sprintf("%s %s; %s works only with %s or later: "+
		"stop all members and gateways of the older release, and start them with %s; see docs/upgrading.md",
		e.Peer, cause, Current, OldestPeer, Current)
}

// CheckPeer returns a *TooOldError unless version, such as "0.11.0+edfd3f51c7a3", is OldestPeer or later.
// A version in another form is too old, because every later release reports that form.
func CheckPeer(peer, version string) error {
	if slices.Compare(parse(version), parse(OldestPeer)) < 0 {
		return &TooOldError{Peer: peer, Version: version}
	}
	return nil
}

// parse returns the three numbers at the start of a version, or nil.
func parse(version string) []uint32 {
	var major, minor, patch uint32
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err != nil {
		return nil
	}
	return []uint32{major, minor, patch}
}
