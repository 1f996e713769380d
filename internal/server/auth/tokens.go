package auth

import (
	"crypto/subtle"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/tokens"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// compiledToken is a token whose patterns are compiled.
type compiledToken struct {
	storage.Token
	caller Caller
}

// tokenTable caches the compiled tokens until the stored list changes.
type tokenTable struct {
	mu     sync.Mutex // guards the fields below
	source []storage.Token
	cache  []compiledToken
}

func (t *tokenTable) compile(list []storage.Token) []compiledToken {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(list) == len(t.source) && (len(list) == 0 || &list[0] == &t.source[0]) {
		return t.cache
	}
	t.source, t.cache = list, make([]compiledToken, len(list))
	for i, token := range list {
		c := Caller{Name: token.Name, role: token.Role, Scoped: len(token.Metrics)+len(token.Nodes) > 0}
		var err, err2 error
		c.metrics, err = window.CompileNodes(token.Metrics)
		c.nodes, err2 = window.CompileNodes(token.Nodes)
		if err != nil || err2 != nil {
			c.role = "" // unreachable after Token.Check; grants nothing
		}
		t.cache[i] = compiledToken{token, c}
	}
	return t.cache
}

// bySecret returns the holder of a valid secret, or nil.
func (t *tokenTable) bySecret(list []storage.Token, secret string, now time.Time) *Caller {
	hash, ms := tokens.Hash(secret), now.UnixMilli()
	valid := func(expiresMs int64) bool { return expiresMs == 0 || ms < expiresMs }
	known := t.compile(list)
	for i := range known {
		for _, s := range known[i].Secrets {
			if subtle.ConstantTimeCompare(s.Hash[:], hash[:]) == 1 && valid(s.ExpiresMs) && valid(known[i].ExpiresMs) {
				return &known[i].caller
			}
		}
	}
	return nil
}

// byName returns the holder of the named token, or nil.
func (t *tokenTable) byName(list []storage.Token, name string) *Caller {
	known := t.compile(list)
	for i := range known {
		if known[i].Name == name {
			return &known[i].caller
		}
	}
	return nil
}
