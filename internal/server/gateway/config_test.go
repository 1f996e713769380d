package gateway

import (
	"strings"
	"testing"
)

func TestConfig_CheckRejectsAmbiguousClusters(t *testing.T) {
	cluster := func(name string, addresses ...string) Cluster {
		return Cluster{Name: name, Addresses: addresses}
	}
	f := func(want, writeTo string, clusters ...Cluster) {
		t.Helper()
		err := Config{Clusters: clusters, WriteTo: writeTo}.Check()
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("Check of %v, writing to %q = %v, want %q", clusters, writeTo, err, want)
		}
	}
	eu := cluster("eu", "127.0.0.1:1")

	f("", "us", eu, cluster("us", "127.0.0.1:2", "127.0.0.1:2"))
	f("would count twice", "", eu, cluster("us", "127.0.0.1:1"))
	f("would count twice", "", eu, cluster("us", "127.0.0.1:2", "http://127.0.0.1:1"))
	f("given twice", "", eu, cluster("eu", "127.0.0.1:2"))
	f("not one of the clusters", "us", eu)
	f("not a name", "", cluster("e,u", "127.0.0.1:1"))
	f("has no address", "", cluster("eu"))
	f("at least one", "")
}
