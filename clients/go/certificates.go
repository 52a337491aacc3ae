package tallymq

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc/connectivity"
)

// useCertificateFiles makes each new connection read Config.CertFile and Config.KeyFile, if those are set.
func (c *Client) useCertificateFiles() error {
	if c.config.CertFile == "" {
		return nil
	}
	load := func() (*tls.Certificate, error) {
		pair, err := tls.LoadX509KeyPair(c.config.CertFile, c.config.KeyFile)
		return &pair, err
	}
	current, err := load()
	if err != nil {
		return fmt.Errorf("the CertFile and KeyFile cannot be used: %w", err)
	}
	var mu sync.Mutex
	c.config.TLS = cmp.Or(c.config.TLS.Clone(), &tls.Config{})
	c.config.TLS.ClientSessionCache = nil // A resumed session would keep the old certificate.
	c.config.TLS.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		mu.Lock()
		defer mu.Unlock()
		if renewed, err := load(); err == nil {
			current = renewed
		} else { // A renewal may have replaced only one of the files so far.
			c.logRarely(slog.LevelWarn, "", "tallymq: Config.CertFile and KeyFile cannot be used, so the last "+
				"certificate is kept", "error", err)
		}
		return current, nil
	}
	return nil
}

// certificateOffer is a server's request for the client's certificate, with the configuration that answers it.
type certificateOffer struct {
	config  *tls.Config
	request *tls.CertificateRequestInfo
}

// certificate chooses the certificate as crypto/tls does.
func (o *certificateOffer) certificate() (*tls.Certificate, error) {
	if get := o.config.GetClientCertificate; get != nil {
		return get(o.request)
	}
	for _, candidate := range o.config.Certificates {
		if o.request.SupportsCertificate(&candidate) == nil {
			return &candidate, nil
		}
	}
	return &tls.Certificate{}, nil
}

// explain returns the error of a call, or its cause if the server has hung up on a certificate that has expired. In
// TLS 1.3 that happens after the client's handshake has ended, so gRPC reports only a broken connection.
func (c *connection) explain(err error) error {
	offer := c.offer.Load()
	if err == nil || offer == nil || c.GetState() != connectivity.TransientFailure {
		return err
	}
	// This reads the files again. With a renewed certificate, the next attempt to connect will succeed.
	current, loadErr := offer.certificate()
	if loadErr != nil || current == nil || len(current.Certificate) == 0 {
		return err
	}
	leaf, parseErr := x509.ParseCertificate(current.Certificate[0])
	if parseErr != nil || time.Now().Before(leaf.NotAfter) {
		return err
	}
	return &Error{
		Name: "UNAUTHENTICATED", Hint: "Renew it.", definite: true, isCertificateExpired: true,
		Message: fmt.Sprintf("The client's certificate %q expired at %s, so %s refuses the connection.",
			leaf.Subject.CommonName, leaf.NotAfter.UTC().Format(time.RFC3339), c.address),
	}
}

func hasExpiredCertificate(err error) bool {
	return err != nil && statusError(err).isCertificateExpired
}
