package cli

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestZoneNameOfFile(t *testing.T) {
	dir := t.TempDir()
	link := func(name, target string) string {
		path := filepath.Join(dir, name)
		if err := os.Symlink(target, path); err != nil {
			t.Skip("no symbolic links:", err)
		}
		return path
	}

	file := filepath.Join(dir, "zoneinfo", "Japan")
	if err := errors.Join(os.Mkdir(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600)); err != nil {
		t.Fatal(err)
	}

	for path, want := range map[string]string{
		link("outer", link("inner", file)):                "Japan",
		"/db/zoneinfo/Asia/Tokyo":                         "Asia/Tokyo",
		link("a", "../usr/share/zoneinfo/Europe/Berlin"):  "Europe/Berlin",
		link("b", "/db/zoneinfo/posix/America/Sao_Paulo"): "America/Sao_Paulo",
		filepath.Join(dir, "copy"):                        "local time",
	} {
		if got := zoneNameOfFile(path); got != want {
			t.Errorf("zoneNameOfFile(%q) = %q, want %q", path, got, want)
		}
	}
}

func TestZoneName_ShortensAPath(t *testing.T) {
	if got := zoneName(time.FixedZone("/db/zoneinfo/Asia/Tokyo", 9*3600)); got != "Asia/Tokyo" {
		t.Errorf("got %q, want Asia/Tokyo", got)
	}
}

// Without TZ, Go calls the zone of /etc/localtime "Local". The test cannot use time.Local, whose name depends on TZ.
func TestZoneName_ResolvesTheLocalZone(t *testing.T) {
	want := zoneNameOfFile("/etc/localtime")
	if got := zoneName(time.FixedZone("Local", 0)); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFormatHours(t *testing.T) {
	for seconds, want := range map[int64]string{0: "0h", 90: "1m30s", 165 * 3600: "165h", 10*3600 + 1800: "10h30m"} {
		if got := formatHours(seconds); got != want {
			t.Errorf("formatHours(%d) = %q, want %q", seconds, got, want)
		}
	}
}
