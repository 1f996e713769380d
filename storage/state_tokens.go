package storage

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// Token is an access token: a role and a scope, granted to the holders of its secrets. Secrets are
// random and only their hashes are stored, so a state file or backup does not reveal them.
type Token struct {
	// Name identifies the token in listings and logs. It follows the syntax of node IDs.
	Name string
	// Role is interpreted by the server, not by this package.
	Role string
	// Metrics and Nodes limit the token's scope, with the pattern syntax of window.CompileNodes. An
	// empty list allows all.
	Metrics, Nodes []string
	// CreatedMs and ExpiresMs are in Unix milliseconds. An ExpiresMs of 0 means no expiry.
	CreatedMs, ExpiresMs int64
	// Secrets lists the valid secrets, newest last.
	Secrets []Secret
}

// Secret is the hash of a token's secret, with its expiry time.
type Secret struct {
	Hash      [sha256.Size]byte
	ExpiresMs int64 // Unix milliseconds; 0 means that the secret expires with the token
}

const (
	// MaxTokens bounds the number of tokens. Every flush writes all of them.
	MaxTokens = 1000
	// MaxSecrets is how many secrets of a token are valid at once.
	MaxSecrets = 2

	maxRoleBytes = 32
)

// Check validates the token before it enters the log.
func (t *Token) Check() error {
	if err := window.InField(window.CheckNode(t.Name), "name"); err != nil {
		return err
	}
	if t.Role == "" || len(t.Role) > maxRoleBytes || len(t.Secrets) > MaxSecrets {
		return fmt.Errorf("token %q has an empty or overlong role name (%d bytes), or too many secrets (%d)", t.Name, len(t.Role), len(t.Secrets))
	}
	if _, err := window.CompileNodes(t.Metrics); err != nil {
		return window.InField(err, "metrics")
	}
	_, err := window.CompileNodes(t.Nodes)
	return err
}

// Supersedes reports whether t is known to be a later version of old, a token of the same name. Two
// versions that are several rotations apart may not show their order.
func (t *Token) Supersedes(old *Token) bool {
	switch {
	case t.CreatedMs != old.CreatedMs:
		return t.CreatedMs > old.CreatedMs
	case len(t.Secrets) != len(old.Secrets):
		return len(t.Secrets) > len(old.Secrets)
	}
	return len(t.Secrets) == MaxSecrets && t.Secrets[0].Hash == old.Secrets[MaxSecrets-1].Hash
}

// AppendBinary appends
//
//	uvarint length . name . uvarint length . role
//	uvarint metrics . per pattern: uvarint length . text . the same of nodes
//	zigzag created (ms) . zigzag expires (ms)
//	uvarint secrets . per secret: 32 bytes, SHA-256 . zigzag expires (ms)
func (t *Token) AppendBinary(b []byte) []byte {
	b = binread.AppendBytes(binread.AppendBytes(b, t.Name), t.Role)
	for _, patterns := range [][]string{t.Metrics, t.Nodes} {
		b = binary.AppendUvarint(b, uint64(len(patterns)))
		for _, p := range patterns {
			b = binread.AppendBytes(b, p)
		}
	}
	b = binary.AppendVarint(b, t.CreatedMs)
	b = binary.AppendVarint(b, t.ExpiresMs)
	b = binary.AppendUvarint(b, uint64(len(t.Secrets)))
	for _, s := range t.Secrets {
		b = binary.AppendVarint(append(b, s.Hash[:]...), s.ExpiresMs)
	}
	return b
}

// ParseToken decodes the output of AppendBinary. It rejects trailing bytes.
func ParseToken(b []byte) (Token, error) {
	r := binread.Reader{Rest: b}
	t := readToken(&r)
	return t, r.Done()
}

func readToken(r *binread.Reader) (t Token) {
	t.Name, t.Role = string(r.Bytes("name", window.MaxNodeBytes)), string(r.Bytes("role", maxRoleBytes))
	for _, patterns := range []*[]string{&t.Metrics, &t.Nodes} {
		for range r.Number("patterns", window.MaxGlobs) {
			*patterns = append(*patterns, string(r.Bytes("pattern", window.MaxGlobBytes)))
		}
	}
	t.CreatedMs, t.ExpiresMs = r.Varint("created"), r.Varint("expires")
	for range r.Number("secrets", MaxSecrets) {
		var s Secret
		copy(s.Hash[:], r.Next("secret", len(s.Hash)))
		s.ExpiresMs = r.Varint("secret expires")
		t.Secrets = append(t.Secrets, s)
	}
	if r.Err == nil {
		if err := t.Check(); err != nil {
			r.Fail("token: %w", err)
		}
	}
	return t
}

// tokenList is sorted by name. It is replaced, never modified.
type tokenList []Token

// withToken returns a copy of the list in which t replaces the token of the same name. If t has no
// secrets, that token is removed. Nothing is added beyond MaxTokens.
func (l tokenList) withToken(t *Token) tokenList {
	next := slices.DeleteFunc(slices.Clone(l), func(o Token) bool { return o.Name == t.Name })
	if len(t.Secrets) == 0 || len(next) >= MaxTokens {
		return next
	}
	at, _ := slices.BinarySearchFunc(next, t.Name, func(o Token, name string) int { return strings.Compare(o.Name, name) })
	return slices.Insert(next, at, *t)
}
