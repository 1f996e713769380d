// Package raster converts the SVG charts of package plot to PNG, for chat tools, ticket systems and
// slides that cannot display SVG.
//
// It supports only the SVG that package plot writes: rectangles, paths of straight lines, text and
// one hatch pattern. An unsupported element is an error, so it cannot silently go missing from the
// image. Charts are drawn in the light-mode colours.
package raster

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"image"
	"image/png"
	"io"
	"strconv"
	"strings"
)

// pixelRatio is the number of PNG pixels per SVG pixel in each direction. It keeps the image sharp
// on high-density screens.
const pixelRatio = 2

// maxSidePixels limits the width and height of a chart, in SVG pixels.
const maxSidePixels = 10_000

// PNG renders an SVG written by package plot as a PNG image.
func PNG(svg []byte) ([]byte, error) {
	d := xml.NewDecoder(bytes.NewReader(svg))
	var c *canvas
	for {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("raster: %w", err)
		}
		start, ok := token.(xml.StartElement)
		if !ok {
			continue
		}
		e := svgElement{name: start.Name.Local, attributes: start.Attr}
		if c == nil {
			c, err = newCanvas(&e)
		} else {
			err = c.drawElement(d, &e)
		}
		if err = errors.Join(err, e.parseErr); err != nil {
			return nil, fmt.Errorf("raster: <%s>: %w", e.name, err)
		}
	}
	if c == nil {
		return nil, errors.New("raster: SVG has no elements")
	}
	var b bytes.Buffer
	err := png.Encode(&b, c.image)
	return b.Bytes(), err
}

// svgElement is a start tag with its attributes. It records the first error from parsing a numeric
// attribute.
type svgElement struct {
	name       string
	attributes []xml.Attr
	parseErr   error
}

// attr returns the value of an attribute, or fallback if it is absent.
func (e *svgElement) attr(name, fallback string) string {
	for _, a := range e.attributes {
		if a.Name.Local == name {
			return a.Value
		}
	}
	return fallback
}

func (e *svgElement) numberAttr(name string, fallback float64) float64 {
	text := e.attr(name, "")
	if text == "" {
		return fallback
	}
	v, err := strconv.ParseFloat(text, 64)
	if err != nil && e.parseErr == nil {
		e.parseErr = fmt.Errorf("attribute %s=%q is not a number", name, text)
	}
	return v
}

// canvas is the image being drawn, with its font cache.
type canvas struct {
	image *image.RGBA
	fonts fontCache
}

func newCanvas(e *svgElement) (*canvas, error) {
	width, height := e.numberAttr("width", 0), e.numberAttr("height", 0)
	if e.name != "svg" || width < 1 || width > maxSidePixels || height < 1 || height > maxSidePixels {
		return nil, fmt.Errorf("root element must be an svg of a supported size, got size %v x %v", width, height)
	}
	return &canvas{image: image.NewRGBA(image.Rect(0, 0, int(width)*pixelRatio, int(height)*pixelRatio)), fonts: make(fontCache)}, nil
}

// drawElement draws one SVG element. It skips descriptions, styles and definitions.
func (c *canvas) drawElement(d *xml.Decoder, e *svgElement) error {
	switch e.name {
	case "title", "desc", "style", "defs":
		return d.Skip()
	case "g":
		return nil // the children of a group follow as separate tokens
	case "rect":
		x, y, w, h := e.numberAttr("x", 0), e.numberAttr("y", 0), e.numberAttr("width", 0), e.numberAttr("height", 0)
		return c.drawShape(e, []polyline{{{x, y}, {x + w, y}, {x + w, y + h}, {x, y + h}, {x, y}}})
	case "path":
		lines, err := parsePath(e.attr("d", ""))
		if err != nil {
			return err
		}
		return c.drawShape(e, lines)
	case "text":
		text, err := d.Token()
		if err != nil {
			return err
		}
		content, _ := text.(xml.CharData) // an empty text element has no character data
		return c.drawText(e, string(content))
	}
	return errors.New("unsupported SVG element")
}

// drawShape fills and strokes polylines as the element's attributes specify.
func (c *canvas) drawShape(e *svgElement, lines []polyline) error {
	if value := e.attr("fill", "none"); value != "none" {
		paint, err := parsePaint(value, e.numberAttr("fill-opacity", 1))
		if err != nil {
			return err
		}
		c.fillPolygons(lines, paint)
	}
	if value := e.attr("stroke", "none"); value != "none" {
		paint, err := parsePaint(value, e.numberAttr("stroke-opacity", 1))
		if err != nil {
			return err
		}
		dashes, err := parseDashes(e.attr("stroke-dasharray", ""))
		if err != nil {
			return err
		}
		c.fillPolygons(strokeOutlines(splitIntoDashes(lines, dashes), e.numberAttr("stroke-width", 1)), paint)
	}
	return nil
}

// fillPolygons fills closed polylines, which must all have the same winding direction.
func (c *canvas) fillPolygons(lines []polyline, paint image.Image) {
	bounds := pixelBounds(lines).Intersect(c.image.Bounds())
	if bounds.Empty() {
		return
	}
	rasterize(lines, bounds).Draw(c.image, bounds, paint, bounds.Min)
}

// parsePaint parses a fill or stroke value: a #RRGGBB colour, or a reference to the hatch pattern.
func parsePaint(value string, opacity float64) (image.Image, error) {
	if strings.HasPrefix(value, "url(#") {
		return hatchPattern{}, nil
	}
	colour, err := strconv.ParseUint(strings.TrimPrefix(value, "#"), 16, 32)
	if err != nil || len(value) != 7 {
		return nil, fmt.Errorf("%q is not a colour of the form #RRGGBB", value)
	}
	return image.NewUniform(rgbWithOpacity(uint32(colour), opacity)), nil
}
