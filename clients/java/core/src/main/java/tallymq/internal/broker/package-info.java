/** The gRPC transport. */
@NullMarked
package tallymq.internal.broker;

import org.jspecify.annotations.NullMarked;
