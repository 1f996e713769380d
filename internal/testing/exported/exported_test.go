// Package exported has only tests. They compare the exported Go names with those of the last release.
package exported

import (
	"flag"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

const (
	module       = "github.com/distributed-median-tracker/dmt/"
	releasedList = "testdata/released.txt"
)

var release = flag.String("dmt.release", "", "rewrite "+releasedList+" from the checkout in this `directory`")

func TestExported_KeepsTheNamesOfTheLastRelease(t *testing.T) {
	testenv.Long(t)
	if *release != "" {
		text := strings.Join(describeModule(t, *release), "\n") + "\n"
		if err := os.WriteFile(releasedList, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	released, err := os.ReadFile(releasedList)
	if err != nil {
		t.Fatal(err)
	}

	current := describeModule(t, "../../..")
	for line := range strings.SplitSeq(strings.TrimSpace(string(released)), "\n") {
		if _, found := slices.BinarySearch(current, strings.TrimSpace(line)); !found {
			t.Errorf("removed or changed: %s", line)
		}
	}
}

func TestDescribePackage_LosesALineOnlyIfProgramsBreak(t *testing.T) {
	describe := func(source string) []string {
		files := token.NewFileSet()
		file, err := parser.ParseFile(files, "p.go", "package p; "+source, 0)
		if err != nil {
			t.Fatal(err)
		}
		pkg, err := new(types.Config).Check("p", files, []*ast.File{file}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return describePackage(pkg)
	}
	f := func(before, after string, want bool) {
		t.Helper()
		kept := describe(after)
		got := slices.ContainsFunc(describe(before), func(line string) bool { return !slices.Contains(kept, line) })
		if got != want {
			t.Errorf("from %q to %q: loses a line = %v, want %v", before, after, got, want)
		}
	}

	f("func F(a int, b func(c int)) {}", "func F(x int, y func(z int)) {}; func G() {}", false)
	f("type T struct{ A, b int }", "type T struct{ A, C int }", false)
	f("type T struct{}; func (*T) M() {}", "type T struct{ u }; type u int; func (u) M() {}", false)

	f("func F() {}", "func G() {}", true)
	f("func F(...int) {}", "func F([]int) {}", true)
	f("const C = 1", "var C = 1", true)
	f(`const C = "a"`, `const C = "b"`, true)
	f("type T int", "type T string", true)
	f("type T struct{ A int }", "type T struct{ A int64 }", true)
	f("type T struct{ u }; type u struct{ A int }", "type T struct{ u }; type u struct{}", true)
	f("type T struct{}", "type T struct{ a []int }", true)
	f("type T int; func (T) M() {}", "type T int; func (*T) M() {}", true)
	f("type T interface{ M() }", "type T interface{ M(); N() }", true)
}

// describeModule returns the sorted lines of all packages that a program can import from the checkout in dir.
func describeModule(t *testing.T, dir string) []string {
	t.Helper()
	cmd := exec.Command("go", "list", "-export", "-f", "{{.ImportPath}} {{.Export}}",
		"./client/...", "./raftfsm/...", "./storage/...", "./window/...")
	cmd.Dir = dir
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list in %s: %v", dir, err)
	}

	var lines []string
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		if strings.Contains(path, "/internal/") {
			continue
		}

		open := func(string) (io.ReadCloser, error) { return os.Open(file) }
		pkg, err := importer.ForCompiler(token.NewFileSet(), "gc", open).Import(path)
		if err != nil {
			t.Fatal(err)
		}
		lines = append(lines, describePackage(pkg)...)
	}

	slices.Sort(lines)
	return slices.Compact(lines)
}

// describePackage returns a line for each fact that a program can rely on. A compatible change only adds lines.
func describePackage(pkg *types.Package) []string {
	var lines []string
	for _, name := range pkg.Scope().Names() {
		if !token.IsExported(name) {
			continue
		}

		var facts []string
		switch object := pkg.Scope().Lookup(name).(type) {
		case *types.Const:
			facts = []string{fmt.Sprintf("const %s = %s", formatType(object.Type()), object.Val().ExactString())}
		case *types.Var:
			facts = []string{"var " + formatType(object.Type())}
		case *types.Func:
			facts = []string{formatType(object.Type())}
		case *types.TypeName:
			facts = describeType(object.Type())
		}

		for _, fact := range facts {
			lines = append(lines, fmt.Sprintf("%s.%s %s", qualify(pkg), name, fact))
		}
	}
	return lines
}

func describeType(typ types.Type) []string {
	var facts []string
	switch underlying := typ.Underlying().(type) {
	case *types.Struct:
		facts = append(describeFields(underlying), "struct")
		if types.Comparable(typ) {
			facts = append(facts, "is comparable")
		}
	case *types.Interface:
		// A further method would break the implementations.
		facts = []string{fmt.Sprintf("interface of %d methods", underlying.NumMethods())}
	default:
		facts = []string{"type " + formatType(underlying)}
	}

	for kind, receiver := range map[string]types.Type{"method": typ, "pointer method": types.NewPointer(typ)} {
		for method := range types.NewMethodSet(receiver).Methods() {
			if m := method.Obj(); m.Exported() {
				facts = append(facts, fmt.Sprintf("%s %s %s", kind, m.Name(), formatType(m.Type())))
			}
		}
	}
	return facts
}

// describeFields includes the fields of embedded structs.
func describeFields(s *types.Struct) []string {
	var facts []string
	for field := range s.Fields() {
		if field.Exported() {
			facts = append(facts, fmt.Sprintf("field %s %s", field.Name(), formatType(field.Type())))
		}
		if inner, ok := field.Type().Underlying().(*types.Struct); ok && field.Embedded() {
			facts = append(facts, describeFields(inner)...)
		}
	}
	return facts
}

func formatType(typ types.Type) string { return types.TypeString(dropParameterNames(typ), qualify) }

func qualify(pkg *types.Package) string { return strings.TrimPrefix(pkg.Path(), module) }

func dropParameterNames(typ types.Type) types.Type {
	s, ok := typ.(*types.Signature)
	if !ok {
		return typ
	}

	unnamed := func(tuple *types.Tuple) *types.Tuple {
		var list []*types.Var
		for v := range tuple.Variables() {
			list = append(list, types.NewParam(token.NoPos, nil, "", dropParameterNames(v.Type())))
		}
		return types.NewTuple(list...)
	}
	return types.NewSignatureType(nil, nil, nil, unnamed(s.Params()), unnamed(s.Results()), s.Variadic())
}
