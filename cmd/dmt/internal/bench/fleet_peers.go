package bench

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
)

// product is the program that a local server runs.
type product int

const (
	productDMT product = iota
	productPrometheus
	productVictoriaMetrics
)

// victoriaFlushDelay exceeds the five seconds for which VictoriaMetrics keeps new parts in memory.
const victoriaFlushDelay = 6 * time.Second

// startPeer starts another product as the only process of c, and waits until it is ready. Its settings
// are the defaults, except where the measurement needs others.
func (c *localCluster) startPeer(ctx context.Context, kind product, binary string) error {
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
	if kind == productVictoriaMetrics {
		p.name, p.flags = "VictoriaMetrics", []string{
			"-storageDataPath=" + p.dir, "-httpListenAddr=" + p.addr, "-loggerLevel=WARN", "-search.maxQueryDuration=110s",
			// Keep any --history, compute every repeat of a query, and include the newest samples.
			"-retentionPeriod=3y", "-search.disableCache", "-search.latencyOffset=1s",
		}
	}
	c.members, c.product = []*memberProcess{p}, kind
	if err := p.start(); err != nil {
		return err
	}
	return c.pollUntilOrMemberExits(ctx, clusterWaitTimeout, "wait for "+p.name+" to be ready", func(ctx context.Context) error {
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

func (s *measuredServer) product() product {
	if s.cluster == nil {
		return productDMT
	}
	return s.cluster.product
}

// callAdminAPI sends a POST without a body.
func (s *measuredServer) callAdminAPI(ctx context.Context, path string) error {
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url+path, nil)
	if err != nil {
		return err
	}
	if _, err := s.run.doRequest(req); err != nil {
		return s.annotateError(fmt.Errorf("POST %s: %w", path, err))
	}
	return nil
}

// mergeVictoriaParts brings VictoriaMetrics into its smallest and fastest state.
func (s *measuredServer) mergeVictoriaParts(ctx context.Context) error {
	if err := s.callAdminAPI(ctx, "/internal/force_merge"); err != nil {
		return err
	}
	return s.awaitIdle(ctx, victoriaFlushDelay)
}

// peerStoredBytes returns the size of another product's data and index. For Prometheus it measures a
// snapshot, because the data directory holds recent data uncompacted in the write-ahead log.
func (s *measuredServer) peerStoredBytes(ctx context.Context) (size int64, note string, err error) {
	dirs, note := []string{"data", "indexdb"}, "merged parts, with their index"
	if s.product() == productPrometheus {
		dirs, note = []string{"snapshots"}, "blocks of a snapshot, with their index"
		err = s.callAdminAPI(ctx, "/api/v1/admin/tsdb/snapshot")
	}
	add := func(_ string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) && s.product() == productVictoriaMetrics {
			return nil // newer versions keep the index under data
		}
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if err == nil {
			size += info.Size()
		}
		return err
	}
	for _, dir := range dirs {
		err = errors.Join(err, filepath.WalkDir(filepath.Join(s.cluster.dir, dir), add))
	}
	return size, note, err
}
