package raftfsm

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/internal/shell"
)

const (
	maxIDLen     = 64
	identityFile = "member.json"
)

// Identity is who a member is: the id that people use, and the uuid of its data
// directory. Raft knows a member by both, as "id@uuid": a directory that lost
// its data cannot vote under its old name, because it is another server.
type Identity struct {
	ID      string `json:"id"`
	UUID    string `json:"uuid"`
	Address string `json:"-"`

	// ClusterID is the cluster that the directory has promised to join, kept
	// so that it never joins another one. Once the state machine is
	// initialised, the cluster id stands there.
	ClusterID string `json:"cluster_id,omitempty"`

	// History names what the cluster has lived through. Recover and Restore begin a
	// new one, see member_epoch.go. Empty for the first.
	History string `json:"history,omitempty"`
}

// memberFile is what member.json holds.
type memberFile struct {
	Identity

	// LogEnds are the indices of the state at which the log may end before it, see
	// member_datadir.go. Nil: not known, the file is from before this was written down.
	LogEnds []uint64 `json:"log_may_end_at,omitzero"`
}

// ServerID is the name that Raft uses.
func (i Identity) ServerID() raft.ServerID { return serverID(i.ID, i.UUID) }

func serverID(id, uuid string) raft.ServerID { return raft.ServerID(id + "@" + uuid) }

// splitServerID is the reverse of serverID.
func splitServerID(s raft.ServerID) (id, uuid string) {
	id, uuid, _ = strings.Cut(string(s), "@")
	return id, uuid
}

func validID(id string) bool {
	if id == "" || len(id) > maxIDLen {
		return false
	}
	for _, c := range []byte(id) {
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '.', c == '_', c == '-':
		default:
			return false
		}
	}
	return true
}

func validUUID(uuid string) bool {
	b, err := hex.DecodeString(uuid)
	return err == nil && len(b) == 16
}

// randomHex returns 2n characters.
func randomHex(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails: it ends the process instead
	return hex.EncodeToString(b)
}

// loadMember reads member.json in dir, or creates it. It refuses an id that differs from
// the stored one.
func loadMember(dir, id string) (memberFile, error) {
	path := filepath.Join(dir, identityFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		if id == "" {
			id = "m-" + randomHex(4)
		}
		m := memberFile{Identity{ID: id, UUID: randomHex(16)}, []uint64{0}}
		return m, m.save(dir)
	}
	if err != nil {
		return memberFile{}, fmt.Errorf("raftfsm: read identity: %w", err)
	}
	var m memberFile
	if err := json.Unmarshal(data, &m); err != nil {
		return memberFile{}, incompletef("%s is damaged: %v", path, err)
	}
	if !validID(m.ID) || !validUUID(m.UUID) {
		return memberFile{}, incompletef("%s is damaged: bad id or uuid", path)
	}
	if id != "" && id != m.ID {
		return memberFile{}, fmt.Errorf("raftfsm: id %q: the directory %s belongs to member %q; use that id or, if the directory was just restored, restore again with --id %s", id, dir, m.ID, shell.Quote(id))
	}
	return m, nil
}

// save writes the identity of a member whose log is yet to be looked at.
func (i Identity) save(dir string) error { return memberFile{Identity: i}.save(dir) }

// save writes the file so that it is there, whole, after a crash.
func (m memberFile) save(dir string) error {
	data, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return fmt.Errorf("raftfsm: identity: %w", err)
	}
	err = fileops.Replace(filepath.Join(dir, identityFile), 0o600, func(f *os.File) error {
		_, err := f.Write(append(data, '\n'))
		return err
	})
	if err == nil {
		err = fileops.SyncDir(dir)
	}
	if err != nil {
		return fmt.Errorf("raftfsm: write identity: %w", err)
	}
	return nil
}
