package raster

import (
	"image"
	"image/color"
	"math"
)

// rgbWithOpacity returns the colour 0xRRGGBB with an opacity from 0 to 1.
func rgbWithOpacity(rgb uint32, opacity float64) color.NRGBA {
	return color.NRGBA{R: uint8(rgb >> 16), G: uint8(rgb >> 8), B: uint8(rgb), A: uint8(math.Round(opacity * 255))}
}

// hatchPattern is the fill for time spans without data: thin rising diagonal lines, seven SVG
// pixels apart.
type hatchPattern struct{}

const (
	hatchColour  = 0x818b98
	hatchOpacity = 0.35
	hatchSpacing = 7 * pixelRatio
	hatchWidth   = pixelRatio
)

func (hatchPattern) ColorModel() color.Model { return color.NRGBAModel }

func (hatchPattern) Bounds() image.Rectangle { return image.Rect(-1e9, -1e9, 1e9, 1e9) }

// At returns the colour of a pixel. The edges of the lines are anti-aliased.
func (hatchPattern) At(x, y int) color.Color {
	across := math.Mod(float64(x+y)/math.Sqrt2, hatchSpacing)
	if across < 0 {
		across += hatchSpacing
	}
	distance := math.Min(across, hatchSpacing-across)
	covered := math.Max(0, math.Min(1, hatchWidth/2+0.5-distance))
	return rgbWithOpacity(hatchColour, hatchOpacity*covered)
}
