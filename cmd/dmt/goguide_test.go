package main

import (
	"go/doc/comment"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	_ "github.com/felixge/httpsnoop" // pins the version for the guide's middleware

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// runGo saves a file outside the repository, passes it to "go run" or "go test", and returns stdout.
func runGo(t *testing.T, verb, name, source string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}

	var stderr strings.Builder
	cmd := exec.Command("go", verb, path)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Errorf("go %s: %v\n%s%s\nin\n%s", verb, err, out, &stderr, source)
	}
	return string(out)
}

func checkProgram(t *testing.T, source, want string) {
	t.Helper()
	if got := runGo(t, "run", "main.go", source); got != want {
		t.Errorf("%s\nprints\n%s\nwant\n%s", source, got, want)
	}
}

// checkMiddleware runs the test in testdata/middleware on the source of that package.
func checkMiddleware(t *testing.T, source, member string) {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata/middleware")); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "middleware.go")
	if err := os.WriteFile(path, []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command("go", "test", "-vet=off", path, filepath.Join(dir, "middleware_test.go"))
	cmd.Env = append(os.Environ(), "DMT_ADDR="+member)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("test of the middleware: %v\n%s", err, out)
	}
}

// TestDocs_GoGuide runs all code of the guide. A program's output is the block after it.
func TestDocs_GoGuide(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	members := localCluster(t)

	const replacedFunc = "func run("
	var head string // of the last whole program, up to that function
	blocks := blocksOf(t, goGuide)
	for i, b := range blocks {
		source := onCluster(b.text(), members)
		switch {
		case b.language != "go":
		case strings.Contains(source, "\nfunc Test"):
			runGo(t, "test", "main_test.go", source)
		case strings.HasPrefix(source, "package middleware"):
			checkMiddleware(t, source, members[0])
		case strings.HasPrefix(source, replacedFunc):
			checkProgram(t, head+source, blocks[i+1].text())
		default:
			checkProgram(t, source, blocks[i+1].text())
			head, _, _ = strings.Cut(source, replacedFunc)
		}
	}
	if head == "" {
		t.Error("the guide has no program")
	}
}

func TestDocs_ClientPackageOpensWithAProgram(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	file, err := parser.ParseFile(token.NewFileSet(), "../../client/doc.go", nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}

	second := new(comment.Parser).Parse(file.Doc.Text()).Content[1]
	program, ok := second.(*comment.Code)
	if !ok {
		t.Fatalf("the first paragraph is followed by a %T, want code", second)
	}
	checkProgram(t, program.Text, "15\n")
}
