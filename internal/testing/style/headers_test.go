// Package style has only tests. They enforce the rules of style that no linter covers.
package style

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

const root = "../../.."

// untestedHeaders returns the statements in headers of if and switch whose results the conditions
// do not test.
func untestedHeaders(file *ast.File) []ast.Stmt {
	var found []ast.Stmt
	for node := range ast.Preorder(file) {
		header, conditions := splitHeader(node)
		if header != nil && !isTested(header, conditions) {
			found = append(found, header)
		}
	}
	return found
}

// splitHeader returns the statement in the header of an if or switch, and its conditions.
func splitHeader(node ast.Node) (ast.Stmt, []ast.Expr) {
	switch node := node.(type) {
	case *ast.IfStmt:
		return node.Init, []ast.Expr{node.Cond}
	case *ast.SwitchStmt:
		var conditions []ast.Expr
		if node.Tag != nil {
			conditions = append(conditions, node.Tag)
		}
		for _, clause := range node.Body.List {
			conditions = append(conditions, clause.(*ast.CaseClause).List...)
		}
		return node.Init, conditions
	}
	return nil, nil
}

// isTested reports whether the conditions test a result of each step in the statement. A call with
// several results is one step.
func isTested(statement ast.Stmt, conditions []ast.Expr) bool {
	mentioned := make(map[string]bool)
	for _, condition := range conditions {
		for node := range ast.Preorder(condition) {
			if e, ok := node.(ast.Expr); ok {
				mentioned[types.ExprString(e)] = true
			}
		}
	}
	isMentioned := func(e ast.Expr) bool { return mentioned[types.ExprString(e)] }

	switch statement := statement.(type) {
	case *ast.IncDecStmt:
		return isMentioned(statement.X)
	case *ast.AssignStmt:
		if len(statement.Rhs) == 1 {
			return slices.ContainsFunc(statement.Lhs, isMentioned)
		}
		return !slices.ContainsFunc(statement.Lhs, func(e ast.Expr) bool { return !isMentioned(e) })
	}
	return false
}

func TestHeaders_HoldOnlyTestedStatements(t *testing.T) {
	for _, path := range testenv.GoFiles(t, root) {
		positions := token.NewFileSet()
		file, err := parser.ParseFile(positions, filepath.Join(root, path), nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		if ast.IsGenerated(file) {
			continue
		}

		for _, statement := range untestedHeaders(file) {
			line := positions.Position(statement.Pos()).Line
			t.Errorf("%s:%d: the condition does not test the result of this statement; give the statement its own line", path, line)
		}
	}
}

func TestUntestedHeaders_Examples(t *testing.T) {
	for code, want := range map[string]int{
		"if ok {}":                            0,
		"if err := f(); err != nil {}":        0,
		"if v, ok := m[k]; ok {}":             0,
		"if s.n++; s.n > limit {}":            0,
		"if a, b := f(), g(); a < b {}":       0,
		"switch n := f(); n {}":               0,
		"switch n := f(); { case n > 0: }":    0,
		"if inGaps = true; err == nil {}":     1,
		"if s.n++; s.m > limit {}":            1,
		"if cancel(); err != nil {}":          1,
		"if v := f(); ok {}":                  1,
		"if a, b = a+1, b+1; a > limit {}":    1,
		"if ok {} else if n++; other {}":      1,
		"switch pending--; { case ok: }":      1,
		"go func() { if n++; other {} }()":    1,
		"if n++; other { if n++; other {} } ": 2,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func _() {"+code+"}", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(untestedHeaders(file)); got != want {
			t.Errorf("untestedHeaders(%q) found %d statements, want %d", code, got, want)
		}
	}
}
