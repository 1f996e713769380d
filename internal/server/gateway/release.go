package gateway

import (
	"bufio"
	"errors"
	"io"
	"net/http"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// releaseCheck refuses a member that is too old, because it would ignore fields of a query in silence.
type releaseCheck struct {
	base    connect.HTTPClient
	address string
}

// Do implements connect.HTTPClient. It passes a result only from a member that is known to be new enough.
func (c *releaseCheck) Do(r *http.Request) (*http.Response, error) {
	res, err := c.base.Do(r)
	if err != nil || res.StatusCode != http.StatusOK {
		return res, err
	}

	// A member's middleware rejects a stream with the status 200, and without the header.
	if err := release.CheckPeer(c.address, res.Header.Get(release.Header)); err != nil && !isStreamWithoutMessages(res) {
		return nil, errors.Join(err, res.Body.Close())
	}
	return res, nil
}

// isStreamWithoutMessages reports whether a response is a Connect stream that begins with its end. The body stays whole.
func isStreamWithoutMessages(res *http.Response) bool {
	const endOfStreamFlag = 0b10
	if !strings.HasPrefix(res.Header.Get("Content-Type"), "application/connect+") {
		return false
	}

	body := bufio.NewReader(res.Body)
	res.Body = struct {
		io.Reader
		io.Closer
	}{body, res.Body}

	flags, err := body.Peek(1)
	return err == nil && flags[0]&endOfStreamFlag != 0
}
