package style

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// mayReadTexts matches the files that may depend on a wording: package textmatch, and tests with their helpers.
var mayReadTexts = regexp.MustCompile(`^internal/base/textmatch/|^internal/testing/|test/|_test\.go$`)

// cosmeticEdits lists the calls that only tidy a text for output. No decision depends on their results.
var cosmeticEdits = []string{
	"packagePrefixRemover.Replace", // for the messages of the API
	"delimiterStripper.Replace",    // for the comments in a file of rejected rows
}

var (
	// textName matches the fields and methods that hold a text for people.
	textName = regexp.MustCompile(`^(Get)?(Error|Message|Cause|Remedy|Explanation|Problem|Warnings|StaleNotice|StaleCause)$`)

	// textFunction matches the functions that return the text of an error.
	textFunction = regexp.MustCompile(`^([mM]essageOf|CauseOf)$`)

	// searchFunction matches the functions of strings and bytes that look for a part of a text.
	searchFunction = regexp.MustCompile(`^(Contains|Has|Cut|Trim(Prefix|Suffix)|(Last)?Index|Replace|Split|EqualFold|Count)`)

	// searchMethod matches the methods of regexp.Regexp and strings.Replacer.
	searchMethod = regexp.MustCompile(`^(MatchString|Find\w*String\w*|Replace|ReplaceAll\w*String\w*)$`)
)

// textReads returns the expressions in a declaration that search or compare the text of an error, an alarm, a
// warning or a notice. It goes by names, and follows local variables, but not calls. Comparing two texts is
// allowed, because that does not depend on their wording.
func textReads(declaration ast.Decl) []ast.Node {
	// Many types have a field Text, so that counts only near alarms.
	concernsAlarms := false
	for node := range ast.Preorder(declaration) {
		if name, ok := node.(*ast.Ident); ok && strings.Contains(strings.ToLower(name.Name), "alarm") {
			concernsAlarms = true
		}
	}

	variables := make(map[string]bool)
	var isText func(ast.Expr) bool
	isText = func(e ast.Expr) bool {
		switch e := e.(type) {
		case *ast.Ident:
			return variables[e.Name] || textFunction.MatchString(e.Name)
		case *ast.SelectorExpr:
			name := e.Sel.Name
			return textName.MatchString(name) || textFunction.MatchString(name) || concernsAlarms && (name == "Text" || name == "GetText")
		case *ast.IndexExpr:
			return isText(e.X)
		case *ast.CallExpr:
			isConversion := len(e.Args) == 1 && (isInPackage(e.Fun, "strings") || isByteSlice(e.Fun))
			return isText(e.Fun) || isConversion && isText(e.Args[0]) || isInPackage(e.Fun, "fmt") && formatsError(e)
		}
		return false
	}

	var found []ast.Node
	for node := range ast.Preorder(declaration) {
		switch node := node.(type) {
		case *ast.AssignStmt:
			for i, value := range node.Rhs {
				if name, ok := node.Lhs[i].(*ast.Ident); ok && isText(value) {
					variables[name.Name] = true
				}
			}
		case *ast.RangeStmt:
			if name, ok := node.Value.(*ast.Ident); ok && isText(node.X) {
				variables[name.Name] = true
			}
		case *ast.CallExpr:
			if isSearch(node.Fun) && len(node.Args) > 0 && isText(node.Args[0]) {
				found = append(found, node)
			}
		case *ast.BinaryExpr:
			isComparison := node.Op == token.EQL || node.Op == token.NEQ
			if isComparison && (isText(node.X) && isWording(node.Y) || isWording(node.X) && isText(node.Y)) {
				found = append(found, node)
			}
		case *ast.SwitchStmt:
			if isText(node.Tag) {
				found = append(found, node)
			}
		}
	}
	return found
}

func isInPackage(function ast.Expr, pkg string) bool {
	selector, ok := function.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	name, ok := selector.X.(*ast.Ident)
	return ok && name.Name == pkg
}

func isByteSlice(e ast.Expr) bool {
	_, ok := e.(*ast.ArrayType)
	return ok
}

// formatsError reports whether a call is like fmt.Sprint(err).
func formatsError(call *ast.CallExpr) bool {
	if len(call.Args) == 0 {
		return false
	}
	last, ok := call.Args[len(call.Args)-1].(*ast.Ident)
	return ok && last.Name == "err"
}

func isSearch(function ast.Expr) bool {
	selector, ok := function.(*ast.SelectorExpr)
	if !ok || slices.Contains(cosmeticEdits, types.ExprString(function)) {
		return false
	}
	if isInPackage(function, "strings") || isInPackage(function, "bytes") {
		return searchFunction.MatchString(selector.Sel.Name)
	}
	return searchMethod.MatchString(selector.Sel.Name)
}

func isWording(e ast.Expr) bool {
	literal, ok := e.(*ast.BasicLit)
	return ok && literal.Kind == token.STRING && literal.Value != `""`
}

func TestTexts_AreReadOnlyInPackageTextmatch(t *testing.T) {
	for _, name := range testenv.GoFiles(t, root) {
		if mayReadTexts.MatchString(name) {
			continue
		}
		positions := token.NewFileSet()
		file, err := parser.ParseFile(positions, filepath.Join(root, name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}

		for _, declaration := range file.Decls {
			for _, read := range textReads(declaration) {
				t.Errorf("%s:%d: this depends on the wording of a message; use a type, a reason or a field, or else package textmatch",
					name, positions.Position(read.Pos()).Line)
			}
		}
	}
}

func TestTextReads_Examples(t *testing.T) {
	for code, want := range map[string]int{
		`strings.Contains(err.Error(), "x")`:                           1,
		`strings.Contains(strings.ToLower(err.Error()), "x")`:          1,
		`strings.Contains(fmt.Sprint(err), "x")`:                       1,
		`bytes.HasPrefix([]byte(e.GetMessage()), p)`:                   1,
		`m := wire.Message(); strings.TrimSuffix(m, "x")`:              1,
		`strings.Cut(api.MessageOf(err), ":")`:                         1,
		`for _, w := range a.Warnings { strings.HasPrefix(w, "x") }`:   1,
		`for _, a := range h.Alarms { strings.HasSuffix(a.Text, s) }`:  1,
		`pattern.MatchString(refused.Message)`:                         1,
		`_ = err.Error() == "EOF"`:                                     1,
		`switch err.Error() {}`:                                        1,
		`_ = err.Error() != last`:                                      0,
		`_ = e.Message == ""`:                                          0,
		`strings.HasPrefix(row.Text, "#")`:                             0,
		`strings.Join(a.Warnings, "; ")`:                               0,
		`for _, a := range h.Alarms { strings.HasPrefix(a.Name, "") }`: 0,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func _() {"+code+"}", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(textReads(file.Decls[0])); got != want {
			t.Errorf("textReads(%q) found %d expressions, want %d", code, got, want)
		}
	}
}
