package auth

import (
	"crypto/subtle"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// compiledToken is a token whose metric and node patterns are compiled.
type compiledToken struct {
	storage.Token
	caller Caller
}

// tokenCache caches the compiled tokens until the stored token list changes.
type tokenCache struct {
	mu             sync.Mutex // guards the fields below
	storedTokens   []storage.Token
	compiledTokens []compiledToken
}

func (t *tokenCache) compileTokens(list []storage.Token) []compiledToken {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(list) == len(t.storedTokens) && (len(list) == 0 || &list[0] == &t.storedTokens[0]) {
		return t.compiledTokens
	}
	t.storedTokens, t.compiledTokens = list, make([]compiledToken, len(list))
	for i, token := range list {
		c := Caller{Name: token.Name, role: token.Role, Scoped: len(token.Metrics)+len(token.Nodes) > 0}
		c.MetricPatterns = slices.Compact(slices.Sorted(slices.Values(token.Metrics)))
		var err, err2 error
		c.allowedMetrics, err = window.CompileNodes(token.Metrics)
		c.allowedNodes, err2 = window.CompileNodes(token.Nodes)
		if err != nil || err2 != nil {
			c.role = "" // unreachable for a token that passed Token.Check; an empty role grants nothing
		}
		t.compiledTokens[i] = compiledToken{token, c}
	}
	return t.compiledTokens
}

// callerBySecret returns the holder of a secret, or nil if the secret is unknown or has expired.
func (t *tokenCache) callerBySecret(list []storage.Token, secret string, now time.Time) *Caller {
	hash, ms := tokens.Hash(secret), now.UnixMilli()
	valid := func(expiresMs int64) bool { return expiresMs == 0 || ms < expiresMs }
	known := t.compileTokens(list)
	for i := range known {
		for _, s := range known[i].Secrets {
			if subtle.ConstantTimeCompare(s.Hash[:], hash[:]) == 1 && valid(s.ExpiresMs) && valid(known[i].ExpiresMs) {
				return &known[i].caller
			}
		}
	}
	return nil
}

// callerByName returns the holder of the named token, or nil.
func (t *tokenCache) callerByName(list []storage.Token, name string) *Caller {
	known := t.compileTokens(list)
	for i := range known {
		if known[i].Name == name {
			return &known[i].caller
		}
	}
	return nil
}
