package api

import (
	"crypto/sha256"
	"encoding/hex"
	"net/url"
	"strings"
)

// Headers by which a client learns the other members of a cluster. client/DESIGN.md describes the protocol.
const (
	// MembersHeader holds the MemberList.Digest of the client's list in a request. In the response, it holds the
	// member's own list, or MembersUnchanged.
	MembersHeader = "Dmt-Members"

	// MembersUnchanged tells the client to keep its list.
	MembersUnchanged = "same"

	// PinHeader confirms, in the response to a request under PinnedPrefix, that the member has that pin.
	PinHeader = "Dmt-Pin"
)

// MemberList is the value of MembersHeader in a response. The zero value lists no members.
type MemberList struct {
	Pin       string   // result of ClusterPin
	Addresses []string // advertised addresses of all members but the responding one
}

// ParseMemberList is the inverse of MemberList.String. It does not validate the addresses.
func ParseMemberList(text string) MemberList {
	fields := strings.Fields(text)
	if len(fields) == 0 {
		return MemberList{}
	}
	return MemberList{Pin: fields[0], Addresses: fields[1:]}
}

// String returns the pin and the addresses, separated by spaces.
func (l MemberList) String() string {
	return strings.Join(append([]string{l.Pin}, l.Addresses...), " ")
}

// Digest returns a short hash of the list.
func (l MemberList) Digest() string {
	sum := sha256.Sum256([]byte(l.String()))
	return hex.EncodeToString(sum[:8])
}

// ClusterPin returns a string that identifies one epoch of one cluster.
func ClusterPin(clusterID, epoch string) string {
	sum := sha256.Sum256([]byte(clusterID + " " + epoch))
	return hex.EncodeToString(sum[:16])
}

// PinnedRoot begins every PinnedPrefix.
const PinnedRoot = "/pinned/"

// PinnedPrefix returns the prefix of the path of a Tracker RPC that only members with the pin serve. It is
// not a header, because a server that ignored or never received the header would run the request.
func PinnedPrefix(pin string) string { return PinnedRoot + url.PathEscape(pin) }
