/** The Spring Boot starter. Its API is {@link tallymq.spring.TallyListener} and {@link tallymq.spring.TestTally}. */
@NullMarked
package tallymq.spring;

import org.jspecify.annotations.NullMarked;
