package imports

import (
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const storageDesign = "storage/DESIGN.md"

// fileLayers lists the prefixes of the file names in package storage, lowest layer first.
type fileLayers []string

func readFileLayers(t *testing.T) fileLayers {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, storageDesign))
	if err != nil {
		t.Fatal(err)
	}

	var l fileLayers
	for _, cells := range regexp.MustCompile("(?m)^\\| \\d+ \\| `(\\w+)\\*\\.go` \\|").FindAllStringSubmatch(string(text), -1) {
		l = append(l, cells[1])
	}
	return l
}

// layerOf returns the position of a file's layer, or -1 if it has none.
func (l fileLayers) layerOf(name string) int {
	prefix, _, _ := strings.Cut(strings.TrimSuffix(name, ".go"), "_")
	return slices.Index(l, prefix)
}

// findViolations returns the sorted files of no layer and uses of later layers. A method of DB uses the name
// DB, so it is reported unless it is in the layer that declares DB, the last one.
func (l fileLayers) findViolations(t *testing.T, sourcesByName map[string]string) []string {
	t.Helper()
	var violations []string
	var files []*ast.File
	positions := token.NewFileSet()
	for name, source := range sourcesByName {
		if l.layerOf(name) < 0 {
			violations = append(violations, name+" is in no layer")
		}
		// A test may open a whole DB to check a part of it.
		if strings.HasSuffix(name, "_test.go") {
			continue
		}

		file, err := parser.ParseFile(positions, name, source, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}

	// Only the types tell which field or method a selector means.
	info := &types.Info{Uses: make(map[*ast.Ident]types.Object)}
	config := types.Config{Importer: newImporter(t, positions, files)}
	pkg, err := config.Check("storage", positions, files, info)
	if err != nil {
		t.Fatal(err)
	}

	for name, object := range info.Uses {
		if object.Pkg() != pkg {
			continue
		}

		use, declaration := positions.Position(name.Pos()), positions.Position(object.Pos())
		if layer := l.layerOf(use.Filename); layer >= 0 && layer < l.layerOf(declaration.Filename) {
			violations = append(violations, fmt.Sprintf("%s:%d uses %s of %s", use.Filename, use.Line, name, declaration.Filename))
		}
	}
	slices.Sort(violations)
	return violations
}

// newImporter reads the imports of the files from the build cache, which is much faster than their sources.
func newImporter(t *testing.T, positions *token.FileSet, files []*ast.File) types.Importer {
	t.Helper()
	var paths []string
	for _, file := range files {
		for _, spec := range file.Imports {
			if path := strings.Trim(spec.Path.Value, `"`); !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
	}
	if len(paths) == 0 {
		return nil
	}

	cmd := exec.Command("go", append([]string{"list", "-export", "-f", "{{.ImportPath}} {{.Export}}"}, paths...)...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list -export: %v", err)
	}

	exportsByPath := make(map[string]string)
	for line := range strings.Lines(string(out)) {
		path, export, _ := strings.Cut(strings.TrimSpace(line), " ")
		exportsByPath[path] = export
	}
	return importer.ForCompiler(positions, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exportsByPath[path]) })
}

func TestStorageFiles_FollowTheLayers(t *testing.T) {
	paths, err := filepath.Glob(filepath.Join(root, "storage", "*.go"))
	if err != nil || len(paths) == 0 {
		t.Fatalf("found %d files in storage: %v", len(paths), err)
	}

	sourcesByName := make(map[string]string)
	for _, path := range paths {
		source, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		sourcesByName[filepath.Base(path)] = string(source)
	}

	l := readFileLayers(t)
	for _, violation := range l.findViolations(t, sourcesByName) {
		t.Errorf("storage/%s; %s has the order %v", violation, storageDesign, l)
	}
}

func TestFileLayers_AllowOnlyUsesDownwards(t *testing.T) {
	l := readFileLayers(t)
	f := func(name, source string, want ...string) {
		t.Helper()
		got := l.findViolations(t, map[string]string{
			"state.go":   "package p; type head struct{ size int }",
			"write.go":   "package p; func (head) flush() {}",
			"offline.go": "package p; var report struct{ size int }",
			"db.go":      "package p; type DB struct{ head }",
			name:         "package p; " + source,
		})
		if !slices.Equal(got, want) {
			t.Errorf("violations of %q in %s = %q, want %q", source, name, got, want)
		}
	}

	f("read_a.go", "var _ = head{}.size")
	f("write_a.go", "var _ = head.flush")
	f("db_a.go", "func (db *DB) Flush() { db.flush() }")
	f("state_a_test.go", "var _ DB")

	f("read_a.go", "func f(h head) { h.flush() }", "read_a.go:1 uses flush of write.go")
	f("read_a.go", `import "sync/atomic"; var h atomic.Pointer[head]; var _ = h.Load().flush`, "read_a.go:1 uses flush of write.go")
	f("write_a.go", "var _ = report.size", "write_a.go:1 uses report of offline.go", "write_a.go:1 uses size of offline.go")
	f("offline_a.go", "func (*DB) Check() {}", "offline_a.go:1 uses DB of db.go")
	f("reader.go", "", "reader.go is in no layer")
	f("query_test.go", "", "query_test.go is in no layer")
}
