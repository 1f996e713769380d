package storage

import (
	"bytes"
	"encoding/hex"
	"path/filepath"
	"strings"
	"testing"
)

func TestClusterFormat_IsReplicatedState(t *testing.T) {
	want := func(when string, db *DB) {
		t.Helper()
		if c, _ := db.Cluster(); c.Format != ClusterFormat1 {
			t.Errorf("%s: format %d, want 1", when, c.Format)
		}
	}
	db, follower := newDB(t), newDB(t)
	mustFlush(t, db)
	mustApply(t, db, &Entry{Index: 2, Term: 1, Kind: KindFormat, Format: ClusterFormat1})
	if hashOf(t, db) == hashOf(t, follower) {
		t.Error("the hash does not cover the format")
	}
	mustApply(t, db, &Entry{Index: 3, Term: 1, Kind: KindFormat})
	want("after an entry with a lower format", db)
	mustFlush(t, db)
	db = reopen(t, db)
	want("after a restart", db)

	snapshot := filepath.Join(t.TempDir(), "snapshot")
	copyFile(t, db.path, snapshot)
	if err := follower.Replace(snapshot); err != nil {
		t.Fatal(err)
	}
	want("after a snapshot", follower)

	backup := filepath.Join(t.TempDir(), "backup")
	copyFile(t, db.path, backup)
	if err := SetClusterID(backup, "other"); err != nil {
		t.Fatal(err)
	}
	want("after a restore as a new cluster", mustOpen(t, backup, manualFlush(t)))
}

func TestClusterFormat_UnknownFormatIsRejected(t *testing.T) {
	_, applyErr := newDB(t).Apply(&Entry{Index: 2, Term: 1, Kind: KindFormat, Format: latestClusterFormat + 1})
	_, parseErr := parseFormat(appendFormat(nil, latestClusterFormat+1))
	for _, err := range []error{applyErr, parseErr} {
		if err == nil || !strings.Contains(err.Error(), "update this member") {
			t.Errorf("error = %v, want a request to update", err)
		}
	}
}

func TestClusterFormat_Layout(t *testing.T) {
	for f, want := range map[ClusterFormat]string{0: "030002", ClusterFormat1: "030102"} {
		if got := hex.EncodeToString(appendFormat(nil, f)); got != want {
			t.Errorf("appendFormat(%d) = %s, want %s", f, got, want)
		}
	}
	for record, want := range map[string]ClusterFormat{"\x03": 0, "\x03\x02": ClusterFormat2} {
		if got, err := parseFormat([]byte(record)); err != nil || got != (fileFormat{want, layoutUnpacked}) {
			t.Errorf("parseFormat(%x) = %+v, %v, want format %d in the old layout", record, got, err, want)
		}
	}
}

func FuzzFormat(f *testing.F) {
	f.Add([]byte{FormatVersion})
	f.Add([]byte{FormatVersion, 0})
	f.Add([]byte{FormatVersion, 1})
	f.Add(appendFormat(nil, 1))
	f.Fuzz(func(t *testing.T, b []byte) {
		if format, err := parseFormat(b); err == nil && format.layout == layoutPacked && !bytes.Equal(appendFormat(nil, format.clusterFormat), b) {
			t.Errorf("%x is accepted and encodes to %x", b, appendFormat(nil, format.clusterFormat))
		}
	})
}
