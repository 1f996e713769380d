//go:build stack && linux

package stacktest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/common/model"

	"github.com/distributed-median-tracker/dmt/client"
)

// cluster is three dmt processes.
type cluster struct {
	t       testing.TB
	members []*process
	client  *client.Client
}

func startCluster(t testing.TB, flags ...string) *cluster {
	t.Helper()
	return startClusterOf(t, "dmt", flags...)
}

func startClusterOf(t testing.TB, binary string, flags ...string) *cluster {
	t.Helper()
	c, addrs := &cluster{t: t}, freeAddrs(t, 3)
	for i, addr := range addrs {
		id := fmt.Sprint("dmt", i)
		args := []string{
			binary, "serve", "--id", id, "--addr", addr,
			"--bootstrap-expect", "3", "--join", strings.Join(addrs, ","), "--min-free-disk", "0",
			"--max-round-trip", "250ms", // avoids needless elections on a busy machine
		}
		c.members = append(c.members, startProcess(t, id, addr, append(args, flags...)...))
	}
	var err error
	if c.client, err = client.New(addrs, client.Options{}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.client.Close(context.Background()) })
	return c
}

// waitForLeader returns the leader and a follower, once the cluster tolerates that many failures.
func (c *cluster) waitForLeader(failures int) (leader, follower *process) {
	c.t.Helper()
	waitFor(c.t, "a leader", func() error {
		status, err := c.client.Status(c.t.Context())
		if err != nil {
			return err
		}
		i := slices.IndexFunc(c.members, func(p *process) bool { return p.name == status.LeaderID && p.cmd != nil })
		if i < 0 || status.FailuresTolerated < failures {
			return fmt.Errorf("the leader is %q, and %d failures are tolerated", status.LeaderID, status.FailuresTolerated)
		}
		leader, follower = c.members[i], c.members[(i+1)%len(c.members)]
		return nil
	})
	return leader, follower
}

// etcd is a scrape target: an etcd cluster of one member.
type etcd struct{ *process }

func startEtcd(t *testing.T, name string) etcd {
	t.Helper()
	addrs := freeAddrs(t, 2)
	clients, peers := "http://"+addrs[0], "http://"+addrs[1]
	e := etcd{startProcess(t, name, addrs[0], "etcd", "--metrics=extensive",
		"--listen-client-urls="+clients, "--advertise-client-urls="+clients,
		"--listen-peer-urls="+peers, "--initial-advertise-peer-urls="+peers, "--initial-cluster=default="+peers)}
	e.sendRequests("put", 1)
	return e
}

// sendRequests calls a method of the key-value API n times.
func (e etcd) sendRequests(method string, n int) {
	e.t.Helper()
	for range n {
		e.callUntilOK(http.MethodPost, "/v3/kv/"+method, `{"key": "aw=="}`)
	}
}

// prometheus sends its scrapes to dmt. It also stores the scrapes of vmagent, so that it holds the
// raw samples of both.
type prometheus struct{ *process }

// prometheusLabels are the external labels of Prometheus that dmt stores. The label cluster names
// the scraper. It is part of a target's identity, so dmt does not take the scrapers for replicas.
var prometheusLabels = model.LabelSet{"region": "test", "cluster": "prometheus"}

// The requests are small, so that they cut through histograms. vmagent's queues reorder samples.
const prometheusConfig = `
global:
  scrape_interval: 1s
  external_labels: {region: test, cluster: prometheus, prometheus_replica: a}
storage:
  tsdb: {out_of_order_time_window: 1h}
remote_write:
  - url: http://%s/api/v1/write
    queue_config: {min_shards: 4, max_shards: 4, max_samples_per_send: 200, batch_send_deadline: 1s}
    write_relabel_configs:
      - {source_labels: [cluster], regex: vmagent, action: drop}
`

func startPrometheus(t testing.TB, addr, config, dataDir string, flags ...string) prometheus {
	t.Helper()
	args := []string{
		"prometheus", "--config.file=" + writeConfig(t, config),
		"--web.listen-address=" + addr, "--storage.tsdb.path=" + dataDir, "--web.enable-remote-write-receiver",
	}
	p := prometheus{startProcess(t, "prometheus", addr, append(args, flags...)...)}
	p.callUntilOK(http.MethodGet, "/-/ready", "")
	return p
}

// query evaluates a PromQL expression, and decodes its result into a model.Vector or model.Matrix.
func (p prometheus) query(expression string, result any) error {
	body, err := p.call(http.MethodGet, "/api/v1/query?query="+url.QueryEscape(expression), "")
	if err != nil {
		return err
	}
	var response struct{ Data struct{ Result any } }
	response.Data.Result = result
	return json.Unmarshal(body, &response)
}

// waitUntilTrue waits until a PromQL expression has a result.
func (p prometheus) waitUntilTrue(expression string) {
	p.t.Helper()
	waitFor(p.t, expression, func() error {
		var result model.Vector
		if err := p.query(expression, &result); err != nil || len(result) > 0 {
			return err
		}
		return errors.New("the result is empty")
	})
}

const vmagentConfig = `
global:
  scrape_interval: 1s
  external_labels: {region: test, cluster: vmagent}
`

// startVMAgent starts a vmagent that sends every sample to all receivers.
func startVMAgent(t *testing.T, scrapeConfigs string, receivers ...*process) *process {
	t.Helper()
	addr := freeAddrs(t, 1)[0]
	args := []string{
		"vmagent", "-httpListenAddr=" + addr, "-promscrape.config=" + writeConfig(t, vmagentConfig+scrapeConfigs),
		"-remoteWrite.tmpDataPath=data", "-remoteWrite.queues=4", "-remoteWrite.maxRowsPerBlock=500",
	}
	for _, r := range receivers {
		args = append(args, "-remoteWrite.url=http://"+r.addr+"/api/v1/write")
	}
	return startProcess(t, "vmagent", addr, args...)
}
