package rejection

import (
	"encoding/hex"
	"testing"
	"time"
)

func TestNameFilter_HasAFixedLayout(t *testing.T) {
	f := NewNameFilter(1)
	f.Add("abc") // its SHA-256 begins with ba7816bf 8f01cfea 414140de 5dae2223
	if got, want := hex.EncodeToString(f), "0280002000000004"; got != want {
		t.Errorf("filter of abc = %s, want %s", got, want)
	}
	if f = f.Halve(); !f.MayHave("abc") || f.MayHave("abd") {
		t.Errorf("halved filter %x must have abc, and not abd", f)
	}
}

func TestRecentNames_ForgetsOnlyOldNames(t *testing.T) {
	var names recentNames
	start := time.Now()
	names.add("first", start)
	names.add("second", start.Add(Recent-time.Second))
	names.add("third", start.Add(Recent))
	if !names.mayHave("second") || !names.filter().MayHave("second") {
		t.Error("a name was forgotten after a second")
	}

	names.add("fourth", start.Add(2*Recent))
	if names.mayHave("first") || !names.mayHave("third") {
		t.Errorf("mayHave(first) = %v and mayHave(third) = %v, want only third", names.mayHave("first"), names.mayHave("third"))
	}
}
