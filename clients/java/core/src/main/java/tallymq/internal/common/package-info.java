/** The types that the other internal packages share. */
@NullMarked
package tallymq.internal.common;

import org.jspecify.annotations.NullMarked;
