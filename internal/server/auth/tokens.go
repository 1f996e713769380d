package auth

import (
	"crypto/subtle"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/tokens"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// knownToken is a token whose patterns are compiled.
type knownToken struct {
	storage.Token
	caller Caller
}

// tokenTable is the tokens of the state, compiled when they change.
type tokenTable struct {
	mu    sync.Mutex // guards what follows
	of    []storage.Token
	known []knownToken
}

func (t *tokenTable) compiled(list []storage.Token) []knownToken {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(list) == len(t.of) && (len(list) == 0 || &list[0] == &t.of[0]) {
		return t.known
	}
	t.of, t.known = list, make([]knownToken, len(list))
	for i, token := range list {
		c := Caller{Name: token.Name, role: token.Role, Scoped: len(token.Metrics)+len(token.Nodes) > 0}
		var err, err2 error
		c.metrics, err = window.CompileNodes(token.Metrics)
		c.nodes, err2 = window.CompileNodes(token.Nodes)
		if err != nil || err2 != nil {
			c.role = "" // Token.Check has refused it
		}
		t.known[i] = knownToken{token, c}
	}
	return t.known
}

// find returns who has a secret, nil for nobody.
func (t *tokenTable) find(list []storage.Token, secret string, now time.Time) *Caller {
	hash, ms := tokens.Hash(secret), now.UnixMilli()
	valid := func(expiresMs int64) bool { return expiresMs == 0 || ms < expiresMs }
	known := t.compiled(list)
	for i := range known {
		for _, s := range known[i].Secrets {
			if subtle.ConstantTimeCompare(s.Hash[:], hash[:]) == 1 && valid(s.ExpiresMs) && valid(known[i].ExpiresMs) {
				return &known[i].caller
			}
		}
	}
	return nil
}

// named returns who has the token of a name, nil for nobody.
func (t *tokenTable) named(list []storage.Token, name string) *Caller {
	known := t.compiled(list)
	for i := range known {
		if known[i].Name == name {
			return &known[i].caller
		}
	}
	return nil
}
