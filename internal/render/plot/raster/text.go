package raster

import (
	"fmt"

	"golang.org/x/image/font"
	"golang.org/x/image/font/gofont/gobold"
	"golang.org/x/image/font/gofont/goregular"
	"golang.org/x/image/font/opentype"
	"golang.org/x/image/math/fixed"
)

// fontCache holds the font faces of one image, keyed by weight and size.
type fontCache map[string]font.Face

func (f fontCache) faceFor(weight string, size float64) (font.Face, error) {
	name := fmt.Sprint(weight, size)
	if face := f[name]; face != nil {
		return face, nil
	}
	source := goregular.TTF
	if weight != "" {
		source = gobold.TTF
	}
	parsed, err := opentype.Parse(source)
	if err != nil {
		return nil, err
	}
	// At 72 DPI, one point is one pixel.
	face, err := opentype.NewFace(parsed, &opentype.FaceOptions{Size: size * pixelRatio, DPI: 72, Hinting: font.HintingFull})
	if err != nil {
		return nil, err
	}
	f[name] = face
	return face, nil
}

// drawText draws one line of text. The default font size is 12 pixels, as set on the root element
// by package plot.
func (c *canvas) drawText(e *svgElement, text string) error {
	face, err := c.fonts.faceFor(e.attr("font-weight", ""), e.numberAttr("font-size", 12))
	if err != nil {
		return err
	}
	paint, err := parsePaint(e.attr("fill", "#000000"), 1)
	if err != nil {
		return err
	}
	x := fixed.Int26_6(e.numberAttr("x", 0) * pixelRatio * 64)
	wide := font.MeasureString(face, text)
	switch e.attr("text-anchor", "start") {
	case "middle":
		x -= wide / 2
	case "end":
		x -= wide
	}
	pen := font.Drawer{Dst: c.image, Src: paint, Face: face, Dot: fixed.Point26_6{X: x, Y: fixed.Int26_6(e.numberAttr("y", 0) * pixelRatio * 64)}}
	pen.DrawString(text)
	return nil
}
