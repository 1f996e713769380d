// Package imports has only tests. They enforce the allowed direction of imports between the
// packages of this module, and of uses between the files of package storage.
package imports

import (
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

const (
	module = "github.com/distributed-median-tracker/dmt/"
	root   = "../../.."
)

// deps runs go list with args, and returns the direct imports of each listed package, ignoring
// tests. With -deps, indirect dependencies are listed too.
func deps(t *testing.T, args ...string) map[string][]string {
	t.Helper()
	cmd := exec.Command("go", append([]string{"list", "-f", "{{.ImportPath}} {{join .Imports \" \"}} {{if .Standard}}std{{end}}"}, args...)...)
	cmd.Dir = root
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list %v: %v", args, err)
	}
	imports := map[string][]string{}
	for line := range strings.Lines(string(out)) {
		if f := strings.Fields(line); f[len(f)-1] != "std" {
			imports[strings.TrimPrefix(f[0], module)] = f[1:]
		}
	}
	return imports
}

// These rules are stricter than the layers.
func TestImports_StayInTheirPackages(t *testing.T) {
	all := deps(t, "./...")
	only := func(library string, allowed ...string) {
		for pkg, imports := range all {
			for _, i := range imports {
				if strings.HasPrefix(i, library) && !matches(pkg, allowed) {
					t.Errorf("%s imports %s; only %v may", pkg, i, allowed)
				}
			}
		}
	}
	only("go.etcd.io/bbolt", "storage", "storage/internal/", "raftfsm/internal/logstore", "raftfsm/internal/raftlog", "client/spool")
	only("github.com/hashicorp/raft", "raftfsm", "raftfsm/internal/", "internal/server/nodetest")
	only(module + "internal/server/nodetest") // it is only for tests
	only("github.com/spf13/", "cmd/")
	only("github.com/prometheus/", "internal/server/metrics", "internal/telemetry/remotewrite/writetest",
		"internal/server/promql", "internal/server/promql/", "internal/server/promapi", "cmd/dmt/internal/importer", "cmd/dmt/internal/importer/")
	only("github.com/guptarohit/asciigraph", "internal/render/plot")
	only("go.opentelemetry.io/", "internal/telemetry/otlp")
	only(module+"internal/api", "internal/", "client", "cmd/")
	only(module+"internal/render", "internal/", "cmd/")
	only(module+"internal/testing/", "internal/testing/", "internal/server/nodetest", "client/clustertest", "cmd/dmt/internal/bench")

	for pkg, imports := range deps(t, "./window/...") {
		for _, i := range imports {
			if i != module+"window/sketch" && strings.Contains(i, ".") {
				t.Errorf("%s imports %s; window may import only the standard library and window/sketch", pkg, i)
			}
		}
	}
	allowedInPlot := []string{
		module + "window", module + "window/sketch", module + "internal/render/display", module + "internal/base/lazy",
		module + "internal/base/lists", module + "internal/base/units",
		"github.com/guptarohit/asciigraph",
	}
	for _, i := range deps(t, "./internal/render/plot")["internal/render/plot"] {
		if strings.Contains(i, ".") && !matches(i, allowedInPlot) {
			t.Errorf("internal/render/plot imports %s; it must draw the results of package window, independently of their source", i)
		}
	}
	for pkg := range deps(t, "-deps", "./internal/telemetry/otlp") {
		if strings.HasPrefix(pkg, "google.golang.org/grpc") {
			t.Errorf("internal/telemetry/otlp reaches %s; dmt speaks gRPC without it", pkg)
		}
	}
	for pkg := range deps(t, "-deps", "./client") {
		if matches(pkg, []string{"storage", "raftfsm", "internal/server", "internal/query/translate", "go.etcd.io/bbolt", "golang.org/x/", "github.com/hashicorp/", "github.com/prometheus/"}) {
			t.Errorf("client reaches %s", pkg)
		}
	}
}

// Every command imports cli, so a change in storage would recompile even the agent and the loader.
func TestImports_CLIStaysOutOfStorage(t *testing.T) {
	for pkg := range deps(t, "-deps", "./cmd/dmt/internal/cli") {
		if matches(pkg, []string{"storage", "raftfsm", "internal/server", "internal/server/"}) {
			t.Errorf("cmd/dmt/internal/cli reaches %s", pkg)
		}
	}
}

// The core must stay readable without its integrations. Think twice before you extend this list.
func TestImports_TelemetryHasOnlyTheseUsers(t *testing.T) {
	allowed := map[string]string{
		// They connect the integrations.
		"cmd/dmt":                          "intake otlp remotewrite replay upstream",
		"cmd/dmt/internal/importer":        "assembly intake remotewrite replay stream upstream",
		"cmd/dmt/internal/importer/source": "upstream",
		"cmd/dmt/internal/member":          "upstream",
		"internal/server":                  "intake otlp promapi promql/coverage receiver remotewrite upstream",

		// They map names by the same rules.
		"cmd/dmt/internal/agent":        "intake",
		"cmd/dmt/internal/agent/statsd": "intake",
		"cmd/dmt/internal/datafile":     "intake",

		// They are sources of PromQL, or need the senders' intervals.
		"internal/server/gateway": "layout promql promql/coverage",
		"internal/server/parts":   "promql",
		"internal/server/query":   "promql",
		"internal/server/webui":   "promql",

		// They limit or report all writes.
		"internal/server/metrics":   "assembly remotewrite stream upstream",
		"internal/server/rejection": "intake",
		"internal/server/senders":   "intake stream",
		"internal/server/validate":  "intake stream",

		// They store checkpoints and bucket edges.
		"raftfsm":                  "stream",
		"raftfsm/internal/salvage": "pending stream",
		"storage":                  "intake layout replay stream",
		"storage/internal/archive": "layout",
		"storage/internal/marks":   "layout stream",
	}

	telemetry := []string{
		"internal/telemetry/", "internal/server/receiver", "internal/server/promapi", "internal/server/promql", "internal/server/promql/",
		"internal/server/upstream",
	}
	for pkg, imports := range deps(t, "./...") {
		for _, imported := range imports {
			imported = strings.TrimPrefix(imported, module)
			name := strings.TrimPrefix(strings.TrimPrefix(imported, "internal/server/"), "internal/telemetry/")
			if matches(imported, telemetry) && !matches(pkg, telemetry) && !slices.Contains(strings.Fields(allowed[pkg]), name) {
				t.Errorf("%s imports %s, want only [%s] of the integrations", pkg, imported, allowed[pkg])
			}
		}
	}
}

// "go mod tidy" follows the tests of every package that a program imports, directly or not.
func TestImports_TestsOfTheClientNeedFewModules(t *testing.T) {
	args := []string{"-deps", "-test"}
	for pkg := range deps(t, "-deps", "./client", "./client/spool") {
		if !strings.Contains(pkg, ".") {
			args = append(args, "./"+pkg)
		}
	}

	for pkg := range deps(t, args...) {
		if matches(pkg, []string{"storage", "raftfsm"}) {
			t.Errorf("a test of client or its imports reaches %s; move it to client/internal/integration", pkg)
		}
	}

	want := []string{"connectrpc.com/connect", "go.etcd.io/bbolt", "golang.org/x/sys", "google.golang.org/protobuf", "pgregory.net/rapid"}
	if got := modulesOf(t, args[1:]...); !slices.Equal(got, want) {
		t.Errorf("the tests of client and its imports need %v, want %v; move the test to a package that client does not import", got, want)
	}
}

// modulesOf returns the sorted paths of the other modules that some packages link. args may begin with flags.
func modulesOf(t *testing.T, args ...string) []string {
	t.Helper()
	cmd := exec.Command("go", append([]string{"list", "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}}{{end}}{{end}}"}, args...)...)
	cmd.Dir = root
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list %v: %v", args, err)
	}
	return slices.Compact(slices.Sorted(slices.Values(strings.Fields(string(out)))))
}

func TestImports_ClientLinksTwoModules(t *testing.T) {
	want := []string{"connectrpc.com/connect", "google.golang.org/protobuf"}
	if got := modulesOf(t, "./client"); !slices.Equal(got, want) {
		t.Errorf("client links %v, want %v", got, want)
	}
}

// The Prometheus module requires cloud SDKs for its service discovery, and in some versions the
// PromQL engine imports them indirectly.
func TestImports_BinaryLinksNoCloudSDK(t *testing.T) {
	testenv.Long(t)
	sdk := regexp.MustCompile(`(?i)k8s\.io|aws|azure|cloud|digitalocean|docker|moby|consul|nomad|linode|scaleway|vultr|ovh|google\.golang\.org/(api|grpc)$|oauth2`)
	for _, path := range modulesOf(t, "./cmd/dmt") {
		if sdk.MatchString(path) {
			t.Errorf("cmd/dmt links %s", path)
		}
	}
}

// matches reports whether pkg is in list. An entry that ends in a slash matches every package below
// it.
func matches(pkg string, list []string) bool {
	for _, l := range list {
		if pkg == l || strings.HasSuffix(l, "/") && strings.HasPrefix(pkg, l) {
			return true
		}
	}
	return false
}
