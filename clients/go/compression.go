package tallymq

import (
	"bytes"
	"fmt"
	"io"
	"sync"

	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	pb "tallymq.example/tallymq/tallymqv1"
)

// Compression is an algorithm for message bodies.
type Compression int

// The algorithms.
const (
	NoCompression = Compression(pb.Compression_COMPRESSION_NONE)
	Zstd          = Compression(pb.Compression_COMPRESSION_ZSTD)
	LZ4           = Compression(pb.Compression_COMPRESSION_LZ4)
)

const (
	// compressBytesMin is the size below which compressing costs more than it saves.
	compressBytesMin = 1 << 10
	// plainBytesMax is the largest body that is compressed or decompressed. It guards against decompression bombs.
	plainBytesMax = 16 << 20
)

// codec creates its Zstandard state on first use.
type codec struct {
	once    sync.Once
	encoder *zstd.Encoder
	decoder *zstd.Decoder
}

func (c *codec) initZstd() {
	c.once.Do(func() {
		// Only invalid options could make these fail.
		c.encoder, _ = zstd.NewWriter(nil, zstd.WithLowerEncoderMem(true))
		c.decoder, _ = zstd.NewReader(nil, zstd.WithDecoderMaxMemory(2*plainBytesMax))
	})
}

// compress compresses the record's body, if that makes it smaller.
func (c *codec) compress(record *pb.Record, algorithm Compression) {
	plain := record.Body
	if algorithm == NoCompression || len(plain) < compressBytesMin || len(plain) > plainBytesMax {
		return
	}
	var packed []byte
	if algorithm == Zstd {
		c.initZstd()
		packed = c.encoder.EncodeAll(plain, nil)
	} else {
		var buffer bytes.Buffer
		writer := lz4.NewWriter(&buffer)
		_ = writer.Apply(lz4.BlockSizeOption(lz4.Block64Kb))
		if _, err := writer.Write(plain); err != nil || writer.Close() != nil {
			return
		}
		packed = buffer.Bytes()
	}
	if len(packed) < len(plain) {
		record.Body, record.PlainBytes, record.Compression = packed, uint64(len(plain)), pb.Compression(algorithm)
	}
}

// plainBody returns a copy of the body as it was published.
func (c *codec) plainBody(record *pb.Record) (plain []byte, err error) {
	algorithm, size := Compression(record.Compression), record.PlainBytes
	switch {
	case algorithm == NoCompression:
		return bytes.Clone(record.Body), nil
	case size < 1 || size > plainBytesMax:
		return nil, fmt.Errorf("the compressed body states a size of %d bytes; 1 to %d can be read", size, plainBytesMax)
	case algorithm == Zstd:
		c.initZstd()
		plain, err = c.decoder.DecodeAll(record.Body, make([]byte, 0, size))
	case algorithm == LZ4:
		plain, err = io.ReadAll(io.LimitReader(lz4.NewReader(bytes.NewReader(record.Body)), int64(size)+1))
	default:
		return nil, fmt.Errorf("the body uses the unknown compression %d", algorithm)
	}
	if err != nil {
		return nil, fmt.Errorf("the body does not decompress: %w", err)
	}
	if uint64(len(plain)) != size {
		return nil, fmt.Errorf("the body does not decompress to the %d bytes that its producer stated", size)
	}
	return plain, nil
}
