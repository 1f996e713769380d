package imports

import (
	"go/parser"
	"go/token"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

const architecture = "docs/architecture.md"

// place is a row of the table in docs/architecture.md. Several rows may share a layer.
type place struct{ layer, row int }

// layers maps the directories in that table to their rows.
type layers map[string]place

func readLayers(t *testing.T) layers {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, architecture))
	if err != nil {
		t.Fatal(err)
	}

	l := make(layers)
	rows := regexp.MustCompile("(?m)^\\| (\\d+) \\| `([^`]+)` \\|").FindAllStringSubmatch(string(text), -1)
	for row, cells := range rows {
		layer, err := strconv.Atoi(cells[1])
		if err != nil {
			t.Fatal(err)
		}
		l[cells[2]] = place{layer, row}
	}
	return l
}

// directoryOf returns the innermost listed directory that contains pkg, or "" if none does.
func (l layers) directoryOf(pkg string) string {
	for dir := pkg; dir != "."; dir = path.Dir(dir) {
		if _, ok := l[dir]; ok {
			return dir
		}
	}
	return ""
}

func (l layers) allowsImport(importer, imported string) bool {
	from, to := l[l.directoryOf(importer)], l[l.directoryOf(imported)]
	return from == to || from.layer > to.layer
}

// ownImports returns the packages of this module that a file imports.
func ownImports(t *testing.T, file string) []string {
	t.Helper()
	syntax, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, file), nil, parser.ImportsOnly)
	if err != nil {
		t.Fatal(err)
	}

	var packages []string
	for _, spec := range syntax.Imports {
		if pkg, ok := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), module); ok {
			packages = append(packages, pkg)
		}
	}
	return packages
}

// The test reads the files itself, so it sees all build tags. A change of any file then also
// invalidates the cached results of this package, which running go list would not.
func TestImports_FollowTheLayers(t *testing.T) {
	l := readLayers(t)
	for _, file := range testenv.GoFiles(t, root) {
		pkg := path.Dir(file)
		if l.directoryOf(pkg) == "" {
			t.Errorf("%s is in no layer of %s", file, architecture)
			continue
		}
		// A test may start a whole cluster to check a part of it.
		if strings.HasSuffix(file, "_test.go") {
			continue
		}

		for _, imported := range ownImports(t, file) {
			if !l.allowsImport(pkg, imported) {
				t.Errorf("%s imports %s, which is not in a lower layer of %s", file, imported, architecture)
			}
		}
	}
}

func TestLayers_NameExistingDirectories(t *testing.T) {
	for dir := range readLayers(t) {
		if _, err := os.Stat(filepath.Join(root, dir)); err != nil {
			t.Errorf("%s: %v", architecture, err)
		}
	}
}

func TestLayers_KeepTheCoreAboveAllOfInternalButTheServer(t *testing.T) {
	l := readLayers(t)
	for dir := range l {
		if !strings.HasPrefix(dir, "internal/") {
			continue
		}
		if path.Dir(dir) != "internal" {
			t.Errorf("%s has a row for %s; move that package to a folder of its layer", architecture, dir)
		}

		for _, core := range []string{"storage", "raftfsm", "client"} {
			if got, want := l.allowsImport(dir, core), dir == "internal/server"; got != want {
				t.Errorf("allowsImport(%s, %s) = %v, want %v", dir, core, got, want)
			}
		}
	}
}

func TestArchitecture_FollowsAValueThroughExistingFunctions(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, architecture))
	steps := regexp.MustCompile("(?m)^\\| \\d+\\. \\| `(.*?)` \\|(.*)").FindAllStringSubmatch(string(text), -1)
	if len(steps) == 0 {
		t.Fatalf("%s has no steps: %v", architecture, err)
	}

	for _, step := range steps {
		code, err := os.ReadFile(filepath.Join(root, step[1]))
		if err != nil {
			t.Error(err)
		}
		for _, name := range regexp.MustCompile("`(\\w+)`").FindAllStringSubmatch(step[2], -1) {
			if !strings.Contains(string(code), ") "+name[1]+"(") {
				t.Errorf("%s has no method %s", step[1], name[1])
			}
		}
	}
}

func TestLayers_AllowOnlyImportsDownwards(t *testing.T) {
	l := readLayers(t)
	for _, c := range []struct {
		importer, imported string
		want               bool
	}{
		{"storage", "internal/telemetry/stream", true},
		{"internal/telemetry/stream", "storage", false},
		{"internal/telemetry/otlp", "internal/telemetry/stream", true},
		{"internal/telemetry/otlp", "internal/query/match", false},
		{"internal/api", "storage", false},
		{"client/clustertest", "internal/server", true},
		{"client/spool", "internal/server", false},
		{"client", "client/clustertest", false},
	} {
		if got := l.allowsImport(c.importer, c.imported); got != c.want {
			t.Errorf("allowsImport(%s, %s) = %v, want %v", c.importer, c.imported, got, c.want)
		}
	}
}
