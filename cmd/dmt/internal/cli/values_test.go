package cli

import (
	"testing"

	"github.com/spf13/pflag"
)

func TestParseSize_AcceptsCommonUnits(t *testing.T) {
	f := func(text string, want int64) {
		t.Helper()
		if got, err := parseSize(text); err != nil || got != want {
			t.Errorf("parseSize(%q) = %d, %v, want %d", text, got, err, want)
		}
	}
	f("0", 0)
	f("1048576", 1<<20)
	f("200MiB", 200<<20)
	f("1.5 GiB", 3<<29)
	f("1.0 GiB", 1<<30)
	f("2GB", 2e9)
	f("2g", 2e9)
	f("64ki", 64<<10)
	for _, text := range []string{"", "MiB", "-1", "1XB", "1e99", "nan", "5 apples"} {
		if _, err := parseSize(text); err == nil {
			t.Errorf("parseSize(%q) is accepted", text)
		}
	}
}

func TestAutoSizeVar_RoundTrips(t *testing.T) {
	var got int64
	var flags pflag.FlagSet
	AutoSizeVar(&flags, &got, "size", "")
	value := flags.Lookup("size").Value
	for text, want := range map[string]int64{"auto": 0, "0": -1, "200MiB": 200 << 20} {
		for range 2 {
			if err := value.Set(text); err != nil || got != want {
				t.Errorf("Set(%q) = %d, %v; want %d", text, got, err, want)
			}
			text = value.String()
		}
	}
}
