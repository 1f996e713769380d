// Package roster names the members of a cluster, and finds them in a Raft configuration.
package roster

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
)

const maxIDLen = 64

// ServerID returns the ID of a member in Raft, "id@uuid".
func ServerID(id, uuid string) raft.ServerID { return raft.ServerID(id + "@" + uuid) }

// Split splits a Raft server ID, "id@uuid", into the member ID and the UUID.
func Split(s raft.ServerID) (id, uuid string) {
	id, uuid, _ = strings.Cut(string(s), "@")
	return id, uuid
}

// MemberID returns the member ID in a Raft server ID.
func MemberID(s raft.ServerID) string {
	id, _ := Split(s)
	return id
}

var idPattern = regexp.MustCompile(`^[A-Za-z0-9._-]+$`)

// ValidID reports whether id can name a member.
func ValidID(id string) bool { return len(id) <= maxIDLen && idPattern.MatchString(id) }

// CheckOptionalID returns an error unless id is valid or empty.
func CheckOptionalID(id string) error {
	if id != "" && !ValidID(id) {
		return fmt.Errorf("raftfsm: id %q: want 1 to %d of A-Z a-z 0-9 . _ -", id, maxIDLen)
	}
	return nil
}

// ValidUUID reports whether uuid can identify a data directory.
func ValidUUID(uuid string) bool {
	b, err := hex.DecodeString(uuid)
	return err == nil && len(b) == 16
}

// RandomHex returns n random bytes as 2n hex digits.
func RandomHex(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // crypto/rand.Read never returns an error
	return hex.EncodeToString(b)
}

// Decode returns the servers of an encoded configuration, or nil if conf is empty.
func Decode(conf []byte) []raft.Server {
	if len(conf) == 0 {
		return nil
	}
	return raft.DecodeConfiguration(conf).Servers
}

// Contains reports whether servers includes the server id.
func Contains(servers []raft.Server, id raft.ServerID) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id })
}

// Index returns the position in servers of the member id, whatever its UUID, or -1.
func Index(servers []raft.Server, id string) int {
	return slices.IndexFunc(servers, func(s raft.Server) bool { return MemberID(s.ID) == id })
}
