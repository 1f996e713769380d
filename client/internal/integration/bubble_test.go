package integration

import (
	"net/http"
	"testing"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

// startCluster starts a cluster in the caller's synctest bubble.
func startCluster(t *testing.T, n int, options ...clustertest.Options) *clustertest.Cluster {
	t.Helper()
	var o clustertest.Options
	if len(options) > 0 {
		o = options[0]
	}
	o.Synctest = true
	return clustertest.Start(t, n, o)
}

// inMemoryHTTP returns a new HTTP client that reaches the clusters of startCluster.
func inMemoryHTTP() *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: memnet.Shared.DialContext}}
}
