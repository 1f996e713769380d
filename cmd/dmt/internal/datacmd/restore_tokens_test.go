package datacmd

import (
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
)

func TestTokenWarning_NamesOnlyValidTokens(t *testing.T) {
	list := []storage.Token{
		{Name: "expired", Role: "read", ExpiresMs: 1000, Secrets: []storage.Secret{{}}},
		{Name: "rotated", Role: "write", ExpiresMs: 1001, Secrets: []storage.Secret{{ExpiresMs: 1}, {}}},
	}
	for n, want := range []string{"requires none", "all tokens have expired", ": rotated (write)\n"} {
		if got := validTokensWarning(list[:n], "the backup", time.UnixMilli(1000)); !strings.Contains(got, want) {
			t.Errorf("tokenWarning of %d tokens = %q, want %q in it", n, got, want)
		}
	}
}
