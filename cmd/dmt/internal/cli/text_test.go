package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestReadText_NormalisesEncodings(t *testing.T) {
	path := filepath.Join(t.TempDir(), "text")
	f := func(saved, want string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(saved), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := ReadText(path); got != want || err != nil {
			t.Errorf("ReadText of %q = %q, %v; want %q", saved, got, err, want)
		}
	}
	f("a = ü\n", "a = ü\n")
	f("\ufeffa = 1\r\nb = 2", "a = 1\nb = 2")
	f("# a\ra\u00a0= 1\r", "# a\na = 1\n")
	f("\xff\xfea\x00\r\x00\n\x00", "a\n")

	if err := os.WriteFile(path, []byte("a\n# K\xf6ln\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadText(path); err == nil || !strings.Contains(err.Error(), "text:2: ") {
		t.Errorf("ReadText of windows-1252 gives %v, want the line", err)
	}
}
