package bench

import (
	"context"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"

	"github.com/distributed-median-tracker/dmt/internal/loopback"
)

// startPrometheus starts a Prometheus server as the only process of c, and waits until it is ready.
// It has default settings, except that it accepts remote write and can take a snapshot.
func (c *localCluster) startPrometheus(ctx context.Context, binary string) error {
	addrs, err := loopback.FreeAddrs(1)
	if err != nil {
		return err
	}
	p := &memberProcess{name: "Prometheus", addr: addrs[0], dir: c.dir, binary: binary}
	p.flags = []string{
		"--config.file=" + os.DevNull, "--storage.tsdb.path=" + p.dir, "--web.listen-address=" + p.addr,
		"--web.enable-remote-write-receiver", "--web.enable-admin-api", "--log.level=warn",
		// This timeout is shorter than the benchmark's request timeout, so that Prometheus itself
		// reports a slow query.
		"--query.timeout=110s",
	}
	c.members, c.isPrometheus = []*memberProcess{p}, true
	if err := p.start(); err != nil {
		return err
	}
	return c.pollUntilOrMemberExits(ctx, clusterWaitTimeout, "wait for Prometheus to be ready", func(ctx context.Context) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.addr+"/-/ready", nil)
		if err != nil {
			return err
		}
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		_ = res.Body.Close() // only the status matters
		if res.StatusCode != http.StatusOK {
			return fmt.Errorf("GET /-/ready: %s", res.Status)
		}
		return nil
	})
}

// isPrometheus reports whether the server is Prometheus rather than a dmt member.
func (s *measuredServer) isPrometheus() bool { return s.cluster != nil && s.cluster.isPrometheus }

// snapshotBytes makes Prometheus write a snapshot, and returns the snapshot's size. The data
// directory would be misleadingly large, because it holds recent data uncompacted in the
// write-ahead log.
func (s *measuredServer) snapshotBytes(ctx context.Context) (size int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url+"/api/v1/admin/tsdb/snapshot", nil)
	if err != nil {
		return 0, err
	}
	if _, err := s.run.doRequest(req); err != nil {
		return 0, s.annotateError(fmt.Errorf("take snapshot: %w", err))
	}
	err = filepath.WalkDir(filepath.Join(s.cluster.dir, "snapshots"), func(_ string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if err == nil {
			size += info.Size()
		}
		return err
	})
	return size, err
}
