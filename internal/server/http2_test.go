package server_test

// The tests write raw HTTP/2 frames, because no HTTP/2 client misbehaves as they need. See RFC
// 9113, sections 3.4 and 4.1.
const (
	// the connection preface, followed by an empty SETTINGS frame
	http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + "\x00\x00\x00\x04\x00\x00\x00\x00\x00"

	dataFrame, headersFrame, resetFrame, settingsFrame, pingFrame, goAwayFrame, windowFrame, continuationFrame = 0, 1, 3, 4, 6, 7, 8, 9

	endStream, endHeaders = 1, 4
)

func http2Frame(kind, flags byte, stream uint32, payload string) string {
	n := len(payload)
	return string([]byte{byte(n >> 16), byte(n >> 8), byte(n), kind, flags, byte(stream >> 24), byte(stream >> 16), byte(stream >> 8), byte(stream)}) + payload
}

// postHeaderBlock returns the HPACK-encoded headers of a POST. See RFC 7541, section 6 and appendix
// A.
func (p *portFixture) postHeaderBlock(path, contentType string) string {
	text := func(s string) string { return string(rune(len(s))) + s } // valid only for strings below 128 bytes
	scheme := "\x86"                                                  // the static table entry for the scheme http
	if p.clientTLS != nil {
		scheme = "\x87"
	}
	return "\x83" + scheme + "\x04" + text(path) + "\x01" + text("x") + "\x0f\x10" + text(contentType)
}
