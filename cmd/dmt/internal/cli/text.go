package cli

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// whitespaceNormaliser replaces the CR line endings and non-breaking spaces that editors and web
// pages introduce.
var whitespaceNormaliser = strings.NewReplacer("\r\n", "\n", "\r", "\n", "\u00a0", " ")

// ReadText reads a hand-written text file, in UTF-8 or in UTF-16 with a byte order mark, and
// normalises its line endings and spaces. It rejects files larger than fileops.MaxSettingsBytes.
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
	return whitespaceNormaliser.Replace(string(text)), nil
}

const (
	// maxErrorLineBytes is the longest error line that is printed in full. Longer lines usually
	// arise when the user passes the wrong file and the error quotes its content. A smaller limit
	// could truncate a suggested command.
	maxErrorLineBytes = 2000

	// errorEndBytes is the number of bytes kept at each end of a shortened error line.
	errorEndBytes = 200
)

// shortenLines removes the middle of overlong lines. An error has its location at the start and its
// cause at the end.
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
