package roster

import (
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

func TestServerID_Splits(t *testing.T) {
	want := RandomHex(16)
	if id, uuid := Split(ServerID("a.b", want)); id != "a.b" || uuid != want || !ValidUUID(uuid) {
		t.Errorf("Split = %q, %q; want a.b and the valid UUID %s", id, uuid, want)
	}
}

func TestValidID(t *testing.T) {
	for id, want := range map[string]bool{
		"a": true, "Node-1.eu_west": true, strings.Repeat("a", 64): true,
		"": false, "a@b": false, "a b": false, "a\n": false, "é": false, strings.Repeat("a", 65): false,
	} {
		if got := ValidID(id); got != want {
			t.Errorf("ValidID(%q) = %v, want %v", id, got, want)
		}
	}
}

func TestLookup_OnlyContainsComparesTheUUID(t *testing.T) {
	servers := Decode(raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "ab@1"}, {ID: "a@2"}}}))
	if got := Index(servers, "a"); got != 1 {
		t.Errorf("Index(%v, a) = %d, want 1", servers, got)
	}
	if same, other := Contains(servers, "a@2"), Contains(servers, "a@1"); !same || other {
		t.Errorf("Contains = %v with the same UUID and %v with another, want true and false", same, other)
	}
}
