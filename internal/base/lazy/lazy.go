// Package lazy defers the initialisation of package variables, which every command would otherwise pay for at its start.
package lazy

import (
	"regexp"
	"sync"
)

// Regexp returns a function that compiles a constant expression at its first call, and panics if that fails. The function
// is safe for concurrent use.
func Regexp(expression string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(expression) })
}
