package api

import (
	"net/http"
	"strconv"

	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
)

// commandIDHeader has the same hexadecimal number in all attempts of a delete, quarantine or release. Like
// retryAgeHeader, it affects only the response.
const commandIDHeader = "Dmt-Command-Id"

// SetCommandID gives a request an ID, unless that is commandid.None.
func SetCommandID(h http.Header, id commandid.ID) {
	if id != commandid.None {
		h.Set(commandIDHeader, strconv.FormatUint(uint64(id), 16))
	}
}

// CommandID returns the ID of a request, or commandid.None if the header is missing or malformed.
func CommandID(h http.Header) commandid.ID {
	id, err := strconv.ParseUint(h.Get(commandIDHeader), 16, 64)
	if err != nil {
		return commandid.None
	}
	return commandid.ID(id)
}
