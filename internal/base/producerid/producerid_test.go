package producerid

import (
	"encoding/hex"
	"testing"
)

// Clients and members of every version must derive the same producer ID.
func TestDerive_IsStableAcrossVersions(t *testing.T) {
	name := Derive([16]byte{1, 2, 3}, 65)
	if got, want := hex.EncodeToString(name[:]), "018b4e1d1cad3c104e1852fa1c94d384"; got != want {
		t.Errorf("Derive = %s, want %s", got, want)
	}
}
