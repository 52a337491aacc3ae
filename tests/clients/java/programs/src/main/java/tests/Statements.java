package tests;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import javax.sql.DataSource;
import net.ttddyy.dsproxy.support.ProxyDataSourceBuilder;
import programs.Services;

/** Records the statements that pass through a pool. */
final class Statements {
    private final List<String> texts = new CopyOnWriteArrayList<>();

    DataSource pool() {
        return ProxyDataSourceBuilder.create(Services.pool(App.URL, 4))
                .afterQuery((execution, queries) -> queries.forEach(query -> texts.add(query.getQuery())))
                .build();
    }

    List<String> with(String part) {
        return texts.stream().filter(text -> text.contains(part)).toList();
    }
}
