// Node.js refuses an IP address as TLS's server name, and gRPC always sends one. So an address travels as a name that
// cannot exist, and the certificate is still verified for the address.
import { isIP } from "node:net";
import { checkServerIdentity, type PeerCertificate } from "node:tls";

/** Returns the name to present to a host. */
export function serverNameOf(host: string): string {
  return isIP(host) ? `ip${host.replaceAll(":", "-")}.tallymq.invalid` : host;
}

/** Returns an error unless a certificate is for the host behind a result of `serverNameOf`. */
export function checkServerName(name: string, certificate: PeerCertificate): Error | undefined {
  const address = /^ip(.+)\.tallymq\.invalid$/.exec(name)?.[1]?.replaceAll("-", ":");
  return checkServerIdentity(address ?? name, certificate);
}
