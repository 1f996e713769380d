package upstream

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

const (
	// maxMessageBytes limits an error message from the upstream, and maxExcerptBytes limits a
	// quotation from any other response. Longer texts would overflow the tooltip of a Grafana
	// panel.
	maxMessageBytes = 2048
	maxExcerptBytes = 200

	// maxNotes limits the number of warnings in one response, and separately the number of infos.
	// Prometheus sends at most 11 of each.
	maxNotes = 32
)

const (
	errorTypeUnavailable = "unavailable"
	errorTypeTimeout     = "timeout"
)

const partialWarning = "the upstream has marked its response as partial: check that all its storage nodes are available"

func badDataError(message string) *Error {
	return &Error{Status: http.StatusBadRequest, Type: "bad_data", Message: message}
}

func executionError(message string) *Error {
	return &Error{Status: http.StatusUnprocessableEntity, Type: "execution", Message: message}
}

func unavailableError(message string) *Error {
	return &Error{Status: http.StatusServiceUnavailable, Type: errorTypeUnavailable, Message: message}
}

func timeoutError(message string) *Error {
	return &Error{Status: http.StatusServiceUnavailable, Type: errorTypeTimeout, Message: message}
}

// responseEnvelope is the JSON body of every response of the Prometheus API.
type responseEnvelope struct {
	Status    string          `json:"status"`
	Data      json.RawMessage `json:"data"`
	ErrorType string          `json:"errorType"`
	Error     string          `json:"error"`
	IsPartial bool            `json:"isPartial"` // set by a cluster of VictoriaMetrics, which sends no warning

	// These are arrays so that the decoder drops elements beyond maxNotes without allocating them.
	Warnings [maxNotes]string `json:"warnings"`
	Infos    [maxNotes]string `json:"infos"`
}

// decodeResponse converts an HTTP response from the upstream to a Response or an *Error. It calls
// redact to hide secrets in error messages, warnings and infos, but not in the data.
func decodeResponse(status int, header http.Header, body []byte, redact func(string) string) (_ Response, err error) {
	defer func() {
		if e, ok := errors.AsType[*Error](err); ok {
			e.ReceivedStatus = status
		}
	}()

	statusText := strings.TrimSpace(fmt.Sprintf("HTTP %d %s", status, http.StatusText(status)))
	switch {
	case status/100 == 3:
		return Response{}, unavailableError(fmt.Sprintf("%s%s; dmt follows no redirects: set --prometheus-upstream to the final address, "+
			"or check the credentials if that is a login page", statusText, describeLocation(header, redact)))
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		// Do not quote the body, because it may contain part of the credentials.
		return Response{}, unavailableError(statusText + "; check dmt's credentials for it: --prometheus-upstream-token-file, " +
			"or --prometheus-upstream-user and --prometheus-upstream-password-file; Mimir and Cortex also need X-Scope-OrgID in --prometheus-upstream-header")
	}
	var e responseEnvelope
	if err := json.Unmarshal(body, &e); err != nil {
		e = responseEnvelope{}
	}
	switch {
	case e.Status == "error":
		return Response{}, apiError(status, statusText, e.ErrorType, truncateText(redact(e.Error), maxMessageBytes))
	case e.Status != "success" || status != http.StatusOK:
		return Response{}, nonAPIError(status, statusText+describeBody(header, body, redact))
	case e.Data == nil:
		e.Data = json.RawMessage("null")
	}

	// Callers and users know a partial response by its warning.
	if e.IsPartial {
		copy(e.Warnings[1:], e.Warnings[:])
		e.Warnings[0] = partialWarning
	}
	return Response{Data: e.Data, Warnings: sanitiseMessages(e.Warnings[:], redact), Infos: sanitiseMessages(e.Infos[:], redact)}, nil
}

// apiError converts an error response in the format of the Prometheus API. It classifies by HTTP
// status, because compatible servers use their own error types.
func apiError(status int, statusText, errorType, message string) *Error {
	message = cmp.Or(message, "no reason given")
	switch {
	case status == http.StatusBadRequest:
		return badDataError(message)
	case status == http.StatusUnprocessableEntity:
		return executionError(message)
	case status == http.StatusGatewayTimeout || errorType == errorTypeTimeout:
		return timeoutError(statusText + ": " + message)
	}
	return unavailableError(statusText + ": " + message)
}

// nonAPIError explains a response that is not in the format of the Prometheus API.
func nonAPIError(status int, description string) *Error {
	switch {
	case status == http.StatusGatewayTimeout || status == http.StatusRequestTimeout:
		return timeoutError(description + "; check its load and the timeout of any proxy in front of it")
	case status == http.StatusNotFound:
		return unavailableError(description + "; check the path prefix in --prometheus-upstream (Mimir and Cortex use /prometheus)")
	case status == http.StatusMethodNotAllowed:
		return unavailableError(description + "; any proxy in front of it must allow GET and POST")
	case status == http.StatusRequestEntityTooLarge || status == http.StatusRequestURITooLong:
		return unavailableError(description + "; shorten the query, or raise the limit of the proxy in front of it")
	case status == http.StatusTooManyRequests || status >= http.StatusInternalServerError:
		return unavailableError(description + "; check its log and that of any proxy in front of it, and retry")
	}
	return unavailableError(description + ", which is not a response of the Prometheus API; " +
		"check the scheme, port and path prefix in --prometheus-upstream, and the credentials if it is a login page")
}

// describeBody describes a response body for an error message. It quotes only plain text, which
// servers and proxies use to give a reason.
func describeBody(header http.Header, body []byte, redact func(string) string) string {
	switch contentType := header.Get("Content-Type"); {
	case len(body) == 0:
		return " with an empty body"
	case strings.HasPrefix(contentType, "text/html"):
		return " with an HTML page"
	case strings.HasPrefix(contentType, "text/plain") && len(body) < smallResponseBytes:
		line, _, _ := strings.Cut(strings.TrimSpace(redact(string(body))), "\n")
		return fmt.Sprintf(" with the text %q", truncateText(line, maxExcerptBytes))
	}
	return " with an unexpected body"
}

// describeLocation describes the target of a redirect. It omits the user and the query, which may
// hold secrets.
func describeLocation(header http.Header, redact func(string) string) string {
	u, err := url.Parse(header.Get("Location"))
	if err != nil || u.Host == "" && u.Path == "" {
		return ""
	}
	target := url.URL{Scheme: u.Scheme, Host: u.Host, Path: redact(u.Path)}
	return ", a redirect to " + truncateText(redact(target.String()), maxExcerptBytes)
}

func sanitiseMessages(notes []string, redact func(string) string) (cleaned []string) {
	for _, note := range notes {
		if note != "" {
			cleaned = append(cleaned, truncateText(redact(note), maxMessageBytes))
		}
	}
	return cleaned
}

// truncateText truncates text to maxBytes, adding an ellipsis if it was longer, and replaces
// invalid UTF-8.
func truncateText(text string, maxBytes int) string {
	if len(text) > maxBytes {
		text = text[:maxBytes] + "..."
	}
	return strings.ToValidUTF8(text, "?")
}
