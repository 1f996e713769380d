package auth

import "testing"

// A gateway remembers grants by fingerprint. A caller without a client certificate must not inherit the
// grant of a caller with one.
func TestFingerprint_DiffersIfAClusterMayDecideDifferently(t *testing.T) {
	callers := []Credentials{{}, {needsToken: true}, {secret: "a"}, {secret: "a", needsToken: true}, {secret: "+a"}, {secret: "b"}}
	for i, a := range callers {
		for k, b := range callers {
			b.client = "127.0.0.2" // only for the audit log
			if isEqual := a.Fingerprint() == b.Fingerprint(); isEqual != (i == k) {
				t.Errorf("%+v and %+v have equal fingerprints: %v, want %v", a, b, isEqual, i == k)
			}
		}
	}
}
