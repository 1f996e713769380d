package textmatch

import "github.com/distributed-median-tracker/dmt/internal/base/lazy"

// packagePrefixes does not match the end of a longer name, such as corrupt_sketch or entries[0].sketch.
var packagePrefixes = lazy.Regexp(`(^|[^\w.])(?:(?:raftfsm|storage|window|sketch|server): )+`)

// WithoutPackageNames returns the text of err without the prefixes that a member's packages add.
func WithoutPackageNames(err error) string {
	return packagePrefixes().ReplaceAllString(err.Error(), "$1")
}
