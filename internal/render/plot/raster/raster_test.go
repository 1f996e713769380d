package raster

import (
	"bytes"
	"image"
	"image/color"
	"image/png"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func draw(t *testing.T, svg string) image.Image {
	t.Helper()
	b, err := PNG([]byte(svg))
	if err != nil {
		t.Fatalf("%s: %v", svg, err)
	}
	img, err := png.Decode(bytes.NewReader(b))
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// countInkedPixels counts the pixels in r that are not white.
func countInkedPixels(img image.Image, r image.Rectangle) (n int) {
	for y := r.Min.Y; y < r.Max.Y; y++ {
		for x := r.Min.X; x < r.Max.X; x++ {
			if r, g, b, _ := img.At(x, y).RGBA(); r+g+b < 3*0xffff {
				n++
			}
		}
	}
	return n
}

// Every golden SVG of package plot can be rasterised, and gives a non-empty image.
func TestPNG_DrawsAllGoldenCharts(t *testing.T) {
	names, err := filepath.Glob("../testdata/*.svg")
	if err != nil || len(names) < 7 {
		t.Fatalf("%d pictures, %v", len(names), err)
	}
	for _, name := range names {
		svg, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		img := draw(t, string(svg))
		if size := img.Bounds().Size(); countInkedPixels(img, img.Bounds()) < size.X*size.Y/200 {
			t.Errorf("%s: the image of size %v is almost blank", name, size)
		}
	}
}

const whiteBackground = `<svg width="100" height="100"><rect width="100" height="100" fill="#ffffff"/>`

func TestPNG_Shapes(t *testing.T) {
	at := func(elements string, x, y int, want color.NRGBA) {
		t.Helper()
		got := color.NRGBAModel.Convert(draw(t, whiteBackground+elements+"</svg>").At(pixelRatio*x, pixelRatio*y)).(color.NRGBA)
		near := func(a, b uint8) bool { return max(a, b)-min(a, b) <= 2 }
		if !near(got.R, want.R) || !near(got.G, want.G) || !near(got.B, want.B) || got.A != 255 {
			t.Errorf("%s: %v at %d, %d, want %v", elements, got, x, y, want)
		}
	}
	white, red := color.NRGBA{255, 255, 255, 255}, color.NRGBA{255, 0, 0, 255}
	at(`<rect x="10" y="10" width="20" height="20" fill="#ff0000"/>`, 20, 20, red)
	at(`<rect x="10" y="10" width="20" height="20" fill="#ff0000"/>`, 31, 20, white)
	at(`<rect x="10" y="10" width="20" height="20" fill="#ff0000" fill-opacity="0.5"/>`, 20, 20, color.NRGBA{255, 127, 127, 255})
	at(`<path d="M10 10H90V90H10Z" fill="#ff0000"/>`, 50, 50, red)
	at(`<path d="M10 10H20V20H10ZM80 80H90V90H80Z" fill="#ff0000"/>`, 50, 50, white)
	at(`<path d="M10 10H20V20H10ZM80 80H90V90H80Z" fill="#ff0000"/>`, 85, 85, red)
	at(`<path d="M10 50h40v30" fill="none" stroke="#ff0000" stroke-width="4"/>`, 30, 50, red)
	at(`<path d="M10 50h40v30" fill="none" stroke="#ff0000" stroke-width="4"/>`, 50, 70, red)
	// the joint between two segments
	at(`<path d="M10 50L50 50L90 50" fill="none" stroke="#ff0000" stroke-width="4"/>`, 50, 50, red)
	// a stroke does not fill the interior
	at(`<path d="M10 50h40v30" fill="none" stroke="#ff0000" stroke-width="4"/>`, 30, 70, white)
	at(`<path d="M10 50L30 50L90 50" stroke="#ff0000" stroke-width="4" stroke-dasharray="20 10"/>`, 20, 50, red)
	at(`<path d="M10 50L30 50L90 50" stroke="#ff0000" stroke-width="4" stroke-dasharray="20 10"/>`, 35, 50, white)
	at(`<path d="M10 50L30 50L90 50" stroke="#ff0000" stroke-width="4" stroke-dasharray="20 10"/>`, 50, 50, red)
	at(`<rect x="500" y="10" width="20" height="20" fill="#ff0000"/>`, 20, 20, white) // a shape outside the image
}

// Text is aligned according to its text-anchor.
func TestPNG_Text(t *testing.T) {
	for anchor, want := range map[string][2]bool{"start": {false, true}, "middle": {true, true}, "end": {true, false}} {
		img := draw(t, whiteBackground+`<text x="50" y="50" fill="#000000" text-anchor="`+anchor+`">median</text></svg>`)
		left := countInkedPixels(img, image.Rect(0, 0, 50*pixelRatio, 100*pixelRatio)) > 30
		right := countInkedPixels(img, image.Rect(50*pixelRatio, 0, 100*pixelRatio, 100*pixelRatio)) > 30
		if [2]bool{left, right} != want {
			t.Errorf("%s: text on the left %v and on the right %v, want %v", anchor, left, right, want)
		}
	}
	plain := countInkedPixels(draw(t, whiteBackground+`<text x="5" y="50">median</text></svg>`), image.Rect(0, 0, 200, 200))
	if bold := countInkedPixels(draw(t, whiteBackground+`<text x="5" y="50" font-size="15" font-weight="600">median</text></svg>`), image.Rect(0, 0, 200, 200)); bold <= plain {
		t.Errorf("a title has %d pixels, other text %d", bold, plain)
	}
	draw(t, whiteBackground+`<text x="5" y="50"></text></svg>`)
}

// Unsupported SVG is an error, and is not silently omitted.
func TestPNG_FailsOnUnsupportedSVG(t *testing.T) {
	for _, svg := range []string{
		"", "no XML <", "<p/>", `<svg width="1e9" height="5"/>`, `<svg width="a" height="5"/>`,
		whiteBackground + `<circle r="5"/></svg>`, whiteBackground + `<path d="M1 1C2 2 3 3 4 4" fill="#000000"/></svg>`,
		whiteBackground + `<path d="L1 1" fill="#000000"/></svg>`, whiteBackground + `<path d="M1" fill="#000000"/></svg>`,
		whiteBackground + `<rect width="5" height="5" fill="red"/></svg>`, whiteBackground + `<rect width="x" height="5" fill="#000000"/></svg>`,
		whiteBackground + `<path d="M1 1h5" stroke="#000000" stroke-dasharray="0"/></svg>`, whiteBackground,
	} {
		if b, err := PNG([]byte(svg)); err == nil || !strings.HasPrefix(err.Error(), "raster: ") {
			t.Errorf("%q: %d bytes, %v", svg, len(b), err)
		}
	}
}

func BenchmarkPNG(b *testing.B) {
	svg, err := os.ReadFile("../testdata/day.svg")
	if err != nil {
		b.Fatal(err)
	}
	for b.Loop() {
		if _, err := PNG(svg); err != nil {
			b.Fatal(err)
		}
	}
}
