package cli

import "testing"

func TestKeepAsText_MarksOnlyWhatASpreadsheetInterprets(t *testing.T) {
	wants := map[string]string{"a;=1+1;b": "a;'=1+1;b", `r="a; @x;-1"`: `r="a;' @x;'-1"`}
	for _, name := range []string{"007", "1e5", "MAR-1", "dec1", "SEPT2", "1-March", "TRUE", "false", "3pm", "$5", "(5)", "#N/A"} {
		wants[name] = "'" + name
	}
	for _, name := range []string{"", "*", "web-1", "mars-1", "may", "e1", "true-1", "a;b", "-1"} {
		wants[name] = name
	}

	for name, want := range wants {
		if got := KeepAsText(name); got != want {
			t.Errorf("KeepAsText(%q) = %q, want %q", name, got, want)
		}
	}
}
