package reload

import (
	"errors"
	"io/fs"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

func TestValue_KeepsTheLastValidContent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		content, parses, failures := "x", 0, 0
		var readErr error
		source := Source[int]{
			Paths:     []string{"", "file"},
			Read:      func(int, string) (string, error) { return content, readErr },
			Parse:     func(texts []string) (int, error) { parses++; return strconv.Atoi(texts[0] + texts[1]) },
			OnFailure: func(error) { failures++ },
		}
		if _, err := Open(source); err == nil {
			t.Fatal("Open of an invalid file = nil, want an error")
		}
		content, parses = "1", 0
		v, err := Open(source)
		if err != nil {
			t.Fatal(err)
		}
		f := func(after time.Duration, text string, want int, wantErr error, wantParses, wantFailures int) {
			t.Helper()
			content = text
			time.Sleep(after)
			if got, err := v.Get(); got != want || !errors.Is(err, wantErr) || parses != wantParses || failures != wantFailures {
				t.Errorf("Get = %d, %v after %d parses and %d failures; want %d, %v after %d and %d",
					got, err, parses, failures, want, wantErr, wantParses, wantFailures)
			}
		}
		f(Interval, "1", 1, nil, 1, 0)
		f(Interval-1, "2", 1, nil, 1, 0)
		f(1, "2", 2, nil, 2, 0)
		f(Interval, "x", 2, strconv.ErrSyntax, 3, 1)
		f(Interval, "x", 2, strconv.ErrSyntax, 4, 1)
		f(Interval, "3", 3, nil, 5, 1)
		readErr = fs.ErrNotExist
		f(Interval, "4", 3, readErr, 5, 2)
	})
}
