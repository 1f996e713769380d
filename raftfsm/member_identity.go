package raftfsm

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

const identityFile = "member.json"

// Identity identifies a member by its human-readable ID and the UUID of its data directory. Raft
// uses both, as "id@uuid", so a member that lost its directory is a different server and cannot use
// its old vote.
type Identity struct {
	ID      string `json:"id"`
	UUID    string `json:"uuid"`
	Address string `json:"-"`

	// ClusterID is the ID of the cluster to which the directory belongs. Once it is set, the
	// directory cannot join another cluster. An initialised state file has the same ID.
	ClusterID string `json:"cluster_id,omitempty"`

	// History is the cluster epoch, empty for the first. Recover and Restore start a new epoch; see
	// member_epoch.go.
	History string `json:"history,omitempty"`
}

// memberFile is the content of member.json.
type memberFile struct {
	Identity

	// LogEnds lists applied indexes of the state file that the log need not reach, as after a
	// snapshot install. For any other applied index, a shorter log counts as data loss at startup.
	// LogEnds is nil in the file of an older version, which disables that check.
	LogEnds []uint64 `json:"log_may_end_at,omitzero"`
}

// ServerID returns the member's ID in Raft, "id@uuid".
func (i Identity) ServerID() raft.ServerID { return roster.ServerID(i.ID, i.UUID) }

// loadOrCreateMemberFile reads member.json in dir, or creates it. It rejects an id that differs
// from the stored ID.
func loadOrCreateMemberFile(dir, id string) (memberFile, error) {
	path := filepath.Join(dir, identityFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		if id == "" {
			id = "m-" + roster.RandomHex(4)
		}
		m := memberFile{Identity{ID: id, UUID: roster.RandomHex(16)}, []uint64{0}}
		return m, m.save(dir)
	}
	if err != nil {
		return memberFile{}, fmt.Errorf("raftfsm: read identity: %w", err)
	}
	var m memberFile
	if err := json.Unmarshal(data, &m); err != nil {
		return memberFile{}, incompleteDirErrorf("%s is damaged: %v", path, err)
	}
	if !roster.ValidID(m.ID) || !roster.ValidUUID(m.UUID) {
		return memberFile{}, incompleteDirErrorf("%s is damaged: its id or uuid is invalid", path)
	}
	if id != "" && id != m.ID {
		return memberFile{}, fmt.Errorf("raftfsm: id %q: the directory %s belongs to member %q; use that id or, if the directory was just restored, restore again with --id %s", id, dir, m.ID, shell.Quote(id))
	}
	return m, nil
}

// save writes the identity to member.json. It leaves memberFile.LogEnds unset; the next start fills
// in that field.
func (i Identity) save(dir string) error { return memberFile{Identity: i}.save(dir) }

// save replaces member.json atomically and durably.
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
