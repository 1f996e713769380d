package integration

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestBackup_IsACompleteStateFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		c := cluster.Client()
		if _, err := c.AddValues(t.Context(), "m", "a", []int64{1, 2, 3}, nil, ""); err != nil {
			t.Fatal(err)
		}
		var file bytes.Buffer
		var begun client.Backup
		b, err := c.Backup(t.Context(), &file, window.Linearizable, func(b client.Backup) { begun = b })
		if err != nil || b != begun || b.Size != int64(file.Len()) || b.ID == "" {
			t.Fatalf("Backup = %+v, %v, began with %+v; wrote %d bytes", b, err, begun, file.Len())
		}
		path := filepath.Join(t.TempDir(), "x.db")
		if err := os.WriteFile(path, file.Bytes(), 0o600); err != nil {
			t.Fatal(err)
		}
		state, err := storage.VerifyFile(path)
		if err != nil || state.Index != b.Index || state.Cluster.ID != b.ClusterID {
			t.Errorf("the file holds %+v, %v; want it to match %+v", state, err, b)
		}
		full := errors.New("disk full")
		if _, err := c.Backup(t.Context(), failingWriter{full}, window.Linearizable, nil); !errors.Is(err, full) {
			t.Errorf("Backup to a full disk = %v", err)
		}
	})
}

type failingWriter struct{ error }

func (w failingWriter) Write([]byte) (int, error) { return 0, w.error }

// A producer that sent batches after the backup keeps working after the restore.
func TestBackup_ProducersContinueAfterRestore(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := cluster.Client()
		rec := c.Recorder("a", client.RecorderOptions{})
		add := func(times int) {
			t.Helper()
			for range times {
				rec.AddInt("m", 1)
				if err := rec.Flush(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		}
		add(5)
		path := filepath.Join(t.TempDir(), "x.db")
		file, err := os.Create(path)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Backup(t.Context(), file, window.Linearizable, nil); err != nil {
			t.Fatal(err)
		}
		if err := file.Close(); err != nil {
			t.Fatal(err)
		}
		add(100) // more than the cluster's window of sequence numbers
		cluster.Stop(0)
		if _, err := raftfsm.Restore(t.Context(), path, cluster.Dir(0), raftfsm.RestoreOptions{ID: "m1", Force: true}); err != nil {
			t.Fatal(err)
		}
		cluster.Restart(0)
		cluster.WaitReady()
		add(3)
		if a, err := c.Query(t.Context(), window.Query{Metric: "m"}); err != nil || a.Count() != 8 {
			t.Errorf("%d values after the restore, %v; want 5 of the backup and 3 new ones", a.Count(), err)
		}
	})
}

// A backup that is corrupted or truncated in transit is reported as an error.
func TestBackup_DetectsCorruptionInTransit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		if _, err := cluster.Client().AddValues(t.Context(), "m", "a", []int64{1}, nil, ""); err != nil {
			t.Fatal(err)
		}
		for name, change := range map[string]func([]byte) []byte{
			"changed": func(b []byte) []byte { b[len(b)/2] ^= 1; return b },
			"cut":     func(b []byte) []byte { return b[:len(b)/2] },
		} {
			c, err := client.New(cluster.Addrs(), client.Options{HTTPClient: tamperingClient(change)})
			if err != nil {
				t.Fatal(err)
			}
			if _, err := c.Backup(t.Context(), io.Discard, window.Linearizable, nil); !errors.Is(err, client.ErrUnavailable) {
				t.Errorf("%s: Backup = %v, want ErrUnavailable", name, err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			if err := c.Close(ctx); err != nil {
				t.Error(err)
			}
		}
	})
}

// tamperingClient is an HTTP client that modifies response bodies.
type tamperingClient func([]byte) []byte

func (m tamperingClient) Do(r *http.Request) (*http.Response, error) {
	res, err := inMemoryHTTP().Do(r)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return nil, err
	}
	res.Body = io.NopCloser(bytes.NewReader(m(body)))
	return res, nil
}
