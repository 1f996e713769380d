// Package browser tests the web UI in Chromium. It is a separate module, so that users of dmt do
// not depend on the browser automation library.
package browser
