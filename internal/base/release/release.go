// Package release names the release of this source tree, and decides which peers it works with.
package release

import (
	"fmt"
	"slices"
)

const (
	// Current equals the first heading of the changelog, and names the packages.
	Current = "0.11.0"

	// OldestPeer is the oldest release of a member or gateway that this one works with. An older one ignores fields
	// that it does not know, and so can return a wrong result without an error.
	OldestPeer = "0.10.1"

	// Header is the HTTP header in which a member or gateway states its release. Releases 0.10.1 and 0.10.2 do not
	// send it, so a peer without it must be asked for its version.
	Header = "Dmt-Release"
)

// TooOldError reports a member or gateway that is older than OldestPeer.
type TooOldError struct {
	Peer    string // such as "member a" or an address
	Version string // as the peer has reported it
}

func (e *TooOldError) Error() string {
	return fmt.Sprintf("%s runs version %.40q, but %s works only with %s or later: "+
		"stop all members and gateways of the older release, and start them with %s; see docs/upgrading.md",
		e.Peer, e.Version, Current, OldestPeer, Current)
}

// CheckPeer returns a *TooOldError unless version, such as "0.10.2+1218fc4c7a3e", is OldestPeer or later.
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
