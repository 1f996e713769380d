package storage

import (
	"fmt"
	"strings"
	"testing"
)

func TestErasure_KeepsTheEffectOfDeletes(t *testing.T) {
	db := newErasureDB(t)
	db.write(`lat{user="secret1"} web`, `lat{user="secret2"} web`, `lat{user="a@b"} web`, `lat{user="x"} web`, `lat{user="x"} secret-1`, "secret web")
	db.delete(`lat{user=~"secret."}`)
	db.delete(`lat{user=~".*@.*"}`)
	db.delete("lat{*}", "secret-*")
	db.delete("secret")
	db.sweep(nil)
	db.wantNoSecret()

	for series, want := range map[string]bool{
		`lat{user="secret1"} new`: true, `lat{user="secret2"} web`: true, `lat{user="new@b"} web`: true, `lat{user="y"} secret-1`: true,
		"secret web": true, `lat{user="x"} web`: false, "lat web": false, `secret{a="1"} web`: false,
	} {
		metric, node, _ := strings.Cut(series, " ")
		if got := db.isBlocked(metric, node); got != want {
			t.Errorf("the import of %s is blocked: %v, want %v", series, got, want)
		}
	}
	if len(deletesOf(t, db.DB, "secret")) != 1 {
		t.Errorf("EachDelete of the erased name = %v, want its delete", deletesOf(t, db.DB, "secret"))
	}
}

// A pattern loses its text, but blocks the import of the same series as before, also of those that were never stored.
func TestErasure_KeepsTheEffectOfAPattern(t *testing.T) {
	for name, remove := range map[string]func(*erasureDB){
		"part":         func(db *erasureDB) { db.delete(`lat{user=~".*secret/.*"}`) },
		"alternatives": func(db *erasureDB) { db.delete(`lat{user=~"/secret/[0-9]+|\"x"}`) },
		"any case":     func(db *erasureDB) { db.delete(`lat{user=~"(?i)/SECRET/.*"}`) },
		"nodes":        func(db *erasureDB) { db.delete("lat{*}", "secret-[0-9]*") },
	} {
		db := newErasureDB(t)
		db.maxErasedNames = 100
		series := []string{`lat{user="/public/7"} public-7`}
		for i := range 150 {
			series = append(series, fmt.Sprintf(`lat{user="/secret/%d"} secret-%[1]d`, i))
		}
		db.write(series...)
		remove(db)
		db.sweep(nil)
		db.wantNoSecret()

		db.write(series[1])
		db.delete(`lat{user="/secret/0"}`)
		db.sweep(nil)
		db.DB = reopen(t, db.DB)
		if !db.isBlocked(`lat{user="/secret/7"}`, "secret-7") || !db.isBlocked(`lat{user="/secret/999"}`, "secret-999") ||
			db.isBlocked(`lat{user="/public/7"}`, "public-7") {
			t.Errorf("%s: the deletes are %v, want them to select only the secret series", name, deletesOf(t, db.DB, ""))
		}
	}
}

// An exception keeps its effect on the values that were erased earlier.
func TestErasure_KeepsTheEffectOfAnException(t *testing.T) {
	for _, pattern := range []string{"/api/.*", "/api/(a|b|secret)"} {
		db := newErasureDB(t)
		db.write(`lat{path="/api/a"} web`, `lat{path="/api/b"} web`, `lat{path="/api/secret"} web`, `lat{path="/junk"} web`)
		db.delete(fmt.Sprintf("lat{path!~%q}", pattern))
		db.sweep(nil)
		db.delete(`lat{path="/api/secret"}`)
		db.sweep(nil)

		db.wantNoSecret()
		if !db.isBlocked(`lat{path="/junk"}`, "web") || db.isBlocked(`lat{path="/api/a"}`, "web") {
			t.Errorf("%s: the deletes are %v, want them to select only the erased series", pattern, deletesOf(t, db.DB, ""))
		}
	}
}

func TestErasure_TakesNamesOutOfRepeatedPatterns(t *testing.T) {
	for name, remove := range map[string]func(*erasureDB){
		"one value": func(db *erasureDB) { db.delete(`lat{user=~"secret@example.org"}`) },
		"list":      func(db *erasureDB) { db.deleteLastMinute(`lat{user=~"secret@example.org|bob"}`) },
		"group":     func(db *erasureDB) { db.deleteLastMinute(`lat{user=~"(?:secret|bob).*"}`) },
		"wildcard":  func(db *erasureDB) { db.delete("lat{*}", "secret*") },
	} {
		db := newErasureDB(t)
		db.write(`lat{user="bob"} web`, `lat{user="other"} web`)
		db.nowSecs += 600
		db.write(`lat{user="secret@example.org"} secret-1`, `lat{user="bob"} web`)
		for range 2 {
			remove(db)
			db.sweep(nil)
			db.wantNoSecret()
		}
		if !db.isBlocked(`lat{user="secret@example.org"}`, "secret-1") || db.isBlocked(`lat{user="other"}`, "web") {
			t.Errorf("%s: the deletes are %v, want them to select only the deleted series", name, deletesOf(t, db.DB, ""))
		}

		entries := len(db.log)
		db.sweep(nil)
		if len(db.log) > entries {
			t.Errorf("%s: a sweep with nothing to do has logged an entry", name)
		}
	}
}

// Each sweep recognises the names that a hidden pattern has selected, and tells patterns of one shape apart.
func TestErasure_ReadsHiddenPatterns(t *testing.T) {
	db := newErasureDB(t)
	series := []string{`lat{user="ann-1"} web`, `lat{user="bob-1"} web`, `lat{user="joe-1"} web`, "size old-1", "size new-1"}
	db.write(series...)
	db.nowSecs += 600
	db.write(series...)
	db.deleteLastMinute(`lat{user=~"ann-.*"}`)
	db.deleteLastMinute(`lat{user=~"bob-.*"}`)
	db.deleteLastMinute("size", "old-*")

	for range 2 {
		db.wantSweep(ErasedNames{Kept: KeptNames{LabelSetsWithValues: 2, NodesWithValues: 1}})
	}
}
