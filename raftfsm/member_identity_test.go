package raftfsm

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

const uuidA = "000102030405060708090a0b0c0d0e0f"

func TestIdentity_IsKept(t *testing.T) {
	dir := tempDir(t)
	first, err := loadOrCreateMemberFile(dir, "")
	if err != nil || !roster.ValidID(first.ID) || !roster.ValidUUID(first.UUID) {
		t.Fatalf("loadMember = %+v, %v", first, err)
	}
	for _, id := range []string{"", first.ID} {
		if again, err := loadOrCreateMemberFile(dir, id); err != nil || again.Identity != first.Identity {
			t.Errorf("loadMember(%q) again = %+v, %v, want %+v", id, again, err, first)
		}
	}
	if _, err := loadOrCreateMemberFile(dir, "other"); err == nil || !strings.Contains(err.Error(), first.ID) {
		t.Errorf("loadMember under another id = %v, want a refusal that names %s", err, first.ID)
	}
	if names, _ := filepath.Glob(filepath.Join(dir, identityFile+".*")); len(names) != 0 {
		t.Errorf("leftover files: %v", names)
	}
}

func TestIdentity_DamagedIsRejected(t *testing.T) {
	for _, text := range []string{"", "{", `{"id":"","uuid":"00"}`, `{"id":"a b","uuid":"000102030405060708090a0b0c0d0e0f"}`, `{"id":"a"}`} {
		dir := tempDir(t)
		if err := os.WriteFile(filepath.Join(dir, identityFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := loadOrCreateMemberFile(dir, ""); err == nil {
			t.Errorf("identity %q was read as %+v", text, got)
		}
	}
}
