package raftfsm

import (
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage"
)

// readTokens returns the tokens of a closed state file with the given changes applied, sorted by
// name. A change without secrets is a revocation.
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
