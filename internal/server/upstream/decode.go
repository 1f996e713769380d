package upstream

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

const (
	// maxMessageBytes bounds an error message of the upstream, and maxExcerptBytes a
	// quote from any other response. Larger values fill a panel's tooltip.
	maxMessageBytes = 2048
	maxExcerptBytes = 200

	// maxNotes bounds the warnings, and the infos, of one response. Prometheus sends
	// at most 11 of each.
	maxNotes = 32
)

const (
	typeUnavailable = "unavailable"
	typeTimeout     = "timeout"
)

func badData(message string) *Error { return &Error{http.StatusBadRequest, "bad_data", message} }

func execution(message string) *Error {
	return &Error{http.StatusUnprocessableEntity, "execution", message}
}

func unavailable(message string) *Error {
	return &Error{http.StatusServiceUnavailable, typeUnavailable, message}
}

func timeout(message string) *Error {
	return &Error{http.StatusServiceUnavailable, typeTimeout, message}
}

// envelope is the body of every response of the Prometheus API.
type envelope struct {
	Status    string          `json:"status"`
	Data      json.RawMessage `json:"data"`
	ErrorType string          `json:"errorType"`
	Error     string          `json:"error"`

	// Decoding into an array discards further elements without allocating them.
	Warnings [maxNotes]string `json:"warnings"`
	Infos    [maxNotes]string `json:"infos"`
}

// decode interprets a response. Its error is an *Error. Every text of the upstream
// except Data passes through scrub.
func decode(status int, header http.Header, body []byte, scrub func(string) string) (Response, error) {
	statusText := strings.TrimSpace(fmt.Sprintf("HTTP %d %s", status, http.StatusText(status)))
	switch {
	case status/100 == 3:
		return Response{}, unavailable(fmt.Sprintf("%s%s; dmt follows no redirects: set --prometheus-upstream to the final address, "+
			"or check the credentials if that is a login page", statusText, describeLocation(header, scrub)))
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		// The body is not quoted, since it may have a part of the credentials.
		return Response{}, unavailable(statusText + "; check dmt's credentials for it: --prometheus-upstream-token-file, " +
			"or --prometheus-upstream-user and --prometheus-upstream-password-file; Mimir and Cortex also need X-Scope-OrgID in --prometheus-upstream-header")
	}
	var e envelope
	if err := json.Unmarshal(body, &e); err != nil {
		e = envelope{}
	}
	switch {
	case e.Status == "error":
		return Response{}, apiError(status, statusText, e.ErrorType, shorten(scrub(e.Error), maxMessageBytes))
	case e.Status != "success" || status != http.StatusOK:
		return Response{}, foreignError(status, statusText+describeBody(header, body, scrub))
	case e.Data == nil:
		e.Data = json.RawMessage("null")
	}
	return Response{Data: e.Data, Warnings: cleanNotes(e.Warnings[:], scrub), Infos: cleanNotes(e.Infos[:], scrub)}, nil
}

// apiError converts an error in the format of the Prometheus API. The status decides,
// because compatible servers use error types of their own.
func apiError(status int, statusText, errorType, message string) *Error {
	message = cmp.Or(message, "no reason given")
	switch {
	case status == http.StatusBadRequest:
		return badData(message)
	case status == http.StatusUnprocessableEntity:
		return execution(message)
	case status == http.StatusGatewayTimeout || errorType == typeTimeout:
		return timeout(statusText + ": " + message)
	}
	return unavailable(statusText + ": " + message)
}

// foreignError explains a response that is not in the format of the Prometheus API.
func foreignError(status int, description string) *Error {
	switch {
	case status == http.StatusGatewayTimeout || status == http.StatusRequestTimeout:
		return timeout(description + "; check its load and the timeout of any proxy in front of it")
	case status == http.StatusNotFound:
		return unavailable(description + "; check the path prefix in --prometheus-upstream (Mimir and Cortex use /prometheus)")
	case status == http.StatusMethodNotAllowed:
		return unavailable(description + "; any proxy in front of it must allow GET and POST")
	case status == http.StatusRequestEntityTooLarge || status == http.StatusRequestURITooLong:
		return unavailable(description + "; shorten the query, or raise the limit of the proxy in front of it")
	case status == http.StatusTooManyRequests || status >= http.StatusInternalServerError:
		return unavailable(description + "; check its log and that of any proxy in front of it, and retry")
	}
	return unavailable(description + ", which is not a response of the Prometheus API; " +
		"check the scheme, port and path prefix in --prometheus-upstream, and the credentials if it is a login page")
}

// describeBody quotes only plain text, in which servers and proxies give their reasons.
func describeBody(header http.Header, body []byte, scrub func(string) string) string {
	switch contentType := header.Get("Content-Type"); {
	case len(body) == 0:
		return " with an empty body"
	case strings.HasPrefix(contentType, "text/html"):
		return " with an HTML page"
	case strings.HasPrefix(contentType, "text/plain") && len(body) < smallResponseBytes:
		line, _, _ := strings.Cut(strings.TrimSpace(scrub(string(body))), "\n")
		return fmt.Sprintf(" with the text %q", shorten(line, maxExcerptBytes))
	}
	return " with an unexpected body"
}

// describeLocation omits the user and query of a redirect, which may hold secrets.
func describeLocation(header http.Header, scrub func(string) string) string {
	u, err := url.Parse(header.Get("Location"))
	if err != nil || u.Host == "" && u.Path == "" {
		return ""
	}
	target := url.URL{Scheme: u.Scheme, Host: u.Host, Path: scrub(u.Path)}
	return ", a redirect to " + shorten(scrub(target.String()), maxExcerptBytes)
}

func cleanNotes(notes []string, scrub func(string) string) (cleaned []string) {
	for _, note := range notes {
		if note != "" {
			cleaned = append(cleaned, shorten(scrub(note), maxMessageBytes))
		}
	}
	return cleaned
}

// shorten returns valid UTF-8 of at most maxBytes, plus an ellipsis if it cuts the text.
func shorten(text string, maxBytes int) string {
	if len(text) > maxBytes {
		text = text[:maxBytes] + "..."
	}
	return strings.ToValidUTF8(text, "?")
}
