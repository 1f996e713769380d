package server_test

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"
)

func damageNodeRows(t *testing.T, dir string) {
	t.Helper()
	db, err := bbolt.Open(filepath.Join(dir, "group-0", "state.db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		table := tx.Bucket([]byte("nodes/10s"))
		key, _ := table.Cursor().First()
		return table.Put(key, []byte("damaged"))
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
}

func TestRepair_UnrepairedMemberServesNoReads(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		bad := cluster.Follower()
		c := dial(t, cluster.Addr(bad))
		write := func() {
			t.Helper()
			if status, body := c.post("AddValues", `{"metric":"rtt","node":"a","values":[7]}`); status != 200 {
				t.Fatalf("AddValues: %d %s", status, body)
			}
		}
		damage := func() {
			cluster.WaitEqual()
			cluster.Stop(bad)
			damageNodeRows(t, cluster.Dir(bad))
			cluster.Restart(bad)
			time.Sleep(10 * time.Second)
		}
		f := func(path string, status int, want string) {
			t.Helper()
			if got, body := c.get(path); got != status || !strings.Contains(body, want) {
				t.Errorf("GET %s = %d %.300s, want %d and %q", path, got, body, status, want)
			}
		}
		write()
		for range 3 {
			damage()
			f("/readyz", 200, "ok")
			f("/metrics", 200, "\ndmt_store_repairs_total 1\n")
		}
		damage()
		f("/healthz", 200, "ok")
		f("/metrics", 200, `dmt_alarm{alarm="damaged_records"} 1`)
		for _, path := range []string{"/readyz", "/readyz?noleader", "/api/v1/labels", "/api/v1/query?query=rate(rtt_count[5m])"} {
			f(path, 503, "damaged and awaits repair")
		}
		write()
	})
}
