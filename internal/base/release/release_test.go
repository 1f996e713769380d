package release

import (
	"strings"
	"testing"
)

func TestCheckPeer_ComparesNumbers(t *testing.T) {
	for _, version := range []string{OldestPeer, Current, "0.11.0+edfd3f51c7a3", "0.11.10", "0.100.0", "1.0.0"} {
		if err := CheckPeer("member a", version); err != nil {
			t.Errorf("CheckPeer(%q) = %v, want nil", version, err)
		}
	}

	for _, version := range []string{"0.10.2+1218fc4c", "0.10.10", "0.9.9", "0.4.0", "0.11", "devel-123456789012", "v0.0.0-20261201000000-123456789012", ""} {
		err := CheckPeer("member a", version)
		if err == nil || !strings.Contains(err.Error(), "member a") || !strings.Contains(err.Error(), "start them with "+Current) {
			t.Errorf("CheckPeer(%q) = %v, want an error with the peer and the upgrade step", version, err)
		}
	}
}

// A current peer behind a proxy that filters headers looks like an old one.
func TestCheckPeer_NamesTheMissingHeader(t *testing.T) {
	if err := CheckPeer("member a", ""); err == nil || !strings.Contains(err.Error(), "a proxy removes the header "+Header) {
		t.Errorf("CheckPeer without a version = %v, want an error that names the header", err)
	}
}
