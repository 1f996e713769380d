package window

import (
	"unicode"
	"unicode/utf8"
)

// MaxNodeBytes is the maximum length of a node ID.
const MaxNodeBytes = 256

// AllNodes is the Node of a result that merges all selected nodes. It is not a valid node ID.
const AllNodes = "*"

// CheckNode returns an *InputError unless id is 1 to 256 bytes of printable UTF-8. That excludes
// control characters, NUL and bidirectional marks. IDs are opaque keys and never part of a file
// name, so "/" and ".." are allowed. AllNodes is not.
func CheckNode(id string) error {
	switch {
	case id == "":
		return inputErrorf("node", ReasonEmpty, "a node needs an id")
	case len(id) > MaxNodeBytes:
		return limitExceededError("node", ReasonTooLong, len(id), MaxNodeBytes, "bytes")
	case !utf8.ValidString(id):
		return inputErrorf("node", ReasonBadNode, "not UTF-8")
	case id == AllNodes:
		return inputErrorf("node", ReasonBadNode, `"*" stands for all nodes, and cannot be a node ID`)
	}
	for _, r := range id {
		if (r < ' ' || r > '~') && !unicode.IsPrint(r) {
			return inputErrorf("node", ReasonBadNode, "%U is not printable", r)
		}
	}
	return nil
}
