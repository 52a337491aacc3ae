/** Assembles the library. This package and those below it are no API, and change without notice. */
@NullMarked
package tallymq.internal;

import org.jspecify.annotations.NullMarked;
