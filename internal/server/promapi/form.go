package promapi

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

const formAdvice = "put the parameters into the URL, or POST them as application/x-www-form-urlencoded or multipart/form-data"

// maxFormParts bounds the fields of a multipart form, as package url does for the other kind.
const maxFormParts = 10_000

// compressionPattern matches a Content-Encoding that names a compression. Some clients put a charset there.
var compressionPattern = lazy.Regexp(`(?i)\b(gzip|deflate|br|zstd|snappy|lz4|compress)\b`)

// parseForm sets r.Form to the parameters in the body and the URL. Unlike r.ParseForm, it rejects a body that it cannot
// read as a form, because a query without its time or selector would have another result.
func parseForm(r *http.Request) error {
	encoding := r.Header.Get("Content-Encoding")
	if r.ContentLength != 0 && compressionPattern().MatchString(encoding) {
		return badRequestErrorf("Content-Encoding: %.80q is not supported; send the form with gzip, or uncompressed", encoding)
	}

	contentType := r.Header.Get("Content-Type")
	mediaType, _, _ := mime.ParseMediaType(contentType) // an invalid type is no form
	isPost := r.Method == http.MethodPost

	var err error
	switch {
	case isPost && mediaType == "multipart/form-data" && r.ContentLength != 0:
		r.PostForm, err = readMultipartForm(r)
	case isPost && mediaType == "application/x-www-form-urlencoded":
	default:
		// Some HTTP libraries send an empty object or null for want of a body.
		var start []byte
		start, err = io.ReadAll(io.LimitReader(r.Body, 64))
		if !slices.Contains([]string{"", "{}", "null"}, string(bytes.TrimSpace(start))) {
			return badRequestErrorf("the body of a %s with the Content-Type %.80q is not read; %s", r.Method, contentType, formAdvice)
		}
		r.PostForm = url.Values{}
	}
	if err == nil {
		err = r.ParseForm()
	}

	if connect.CodeOf(err) == connect.CodeDeadlineExceeded {
		return err
	}
	if err != nil {
		return badRequestErrorf("parameters: %v", err)
	}
	return nil
}

// readMultipartForm reads every part as a parameter, also one that was sent as a file.
func readMultipartForm(r *http.Request) (url.Values, error) {
	parts, err := r.MultipartReader()
	if err != nil {
		return nil, err
	}

	form := make(url.Values)
	for range maxFormParts {
		part, err := parts.NextPart()
		if err == io.EOF { //nolint:errorlint // a truncated form has an error that wraps io.EOF
			return form, nil
		}
		if err != nil {
			return nil, err
		}

		value, err := io.ReadAll(part)
		if err != nil {
			return nil, err
		}
		form.Add(part.FormName(), string(value))
	}
	return nil, errors.New("the multipart form has too many fields")
}

// commonParameters are those that every endpoint accepts without a note. Those of the second line have no effect:
// clients add them to bypass a cache, or for Thanos.
var commonParameters = []string{
	"limit", "timeout", "lookback_delta", "read", "partial",
	"_", "nocache", "dedup", "partial_response",
}

// maxNotedParameters bounds the notes on the parameters of one request.
const maxNotedParameters = 8

// noteIgnoredParameters lists the parameters that an endpoint does not read, and the values that it skips. They are no
// error, because Prometheus accepts them too.
func noteIgnoredParameters(form url.Values, known []string) (infos []string) {
	for _, name := range slices.Sorted(maps.Keys(form)) {
		values := form[name]
		differs := func(value string) bool { return value != values[0] }

		switch {
		case len(infos) == maxNotedParameters:
			return infos
		case slices.Contains(known, name+"[]"):
			infos = append(infos, fmt.Sprintf("the parameter %q is ignored; write %[1]s[]", name))
		case !slices.Contains(known, name) && !slices.Contains(commonParameters, name):
			infos = append(infos, fmt.Sprintf("the parameter %.80q is ignored, because this endpoint of dmt does not have it", name))
		case !strings.HasSuffix(name, "[]") && slices.ContainsFunc(values, differs):
			infos = append(infos, fmt.Sprintf("the parameter %q has several values, and only %.80q is used", name, values[0]))
		}
	}
	return infos
}
