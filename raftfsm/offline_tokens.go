package raftfsm

import (
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage"
)

// readTokens reads the tokens from the state file at path, which must not be open. It applies the
// given changes to them, and sorts the result by name. A change that has no secrets revokes its
// token.
func readTokens(path string, changes []storage.Token) ([]storage.Token, error) {
	db, err := storage.OpenReadOnly(path)
	if err != nil {
		return nil, err
	}
	byName := make(map[string]storage.Token)
	for _, t := range slices.Concat(db.Tokens(), changes) {
		if byName[t.Name] = t; len(t.Secrets) == 0 {
			delete(byName, t.Name)
		}
	}
	list := slices.SortedFunc(maps.Values(byName), func(a, b storage.Token) int { return strings.Compare(a.Name, b.Name) })
	return list, db.Close()
}
