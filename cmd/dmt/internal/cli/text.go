package cli

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
)

// typed has what editors and pages save for line ends and spaces.
var typed = strings.NewReplacer("\r\n", "\n", "\r", "\n", "\u00a0", " ")

// ReadText returns the text of a file that a person wrote, in UTF-8 or marked as UTF-16,
// with plain line ends and spaces. The file has at most fileops.MaxSettingsBytes.
func ReadText(path string) (string, error) {
	raw, err := fileops.ReadSmall(path, fileops.MaxSettingsBytes)
	if err != nil {
		return "", err
	}
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), raw)
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	number := 0
	for line := range bytes.SplitSeq(text, []byte("\n")) {
		number++
		if !utf8.Valid(line) {
			return "", fmt.Errorf("%s:%d: %.40q is not UTF-8: save the file as UTF-8", path, number, line)
		}
	}
	return typed.Replace(string(text)), nil
}

const (
	// maxErrorLineBytes is the longest line of an error that is printed whole. A longer
	// one quotes the content of a wrong file. A smaller limit could cut a command
	// that the error suggests.
	maxErrorLineBytes = 2000

	// errorEndBytes is how much is kept of each end of a longer line.
	errorEndBytes = 200
)

// shortenLines cuts the middle out of overlong lines. An error has its place at the
// beginning and its cause at the end.
func shortenLines(text string) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if len(line) > maxErrorLineBytes {
			head := strings.ToValidUTF8(line[:errorEndBytes], "")
			tail := strings.ToValidUTF8(line[len(line)-errorEndBytes:], "")
			lines[i] = fmt.Sprintf("%s[... %d bytes ...]%s", head, len(line)-len(head)-len(tail), tail)
		}
	}
	return strings.Join(lines, "\n")
}
