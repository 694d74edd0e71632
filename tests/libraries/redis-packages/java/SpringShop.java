import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpSession;
import java.io.IOException;
import java.net.CookieManager;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.Arrays;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** A web application of Spring Boot with Spring Cache and Spring Session, and its visitors. */
@EnableAutoConfiguration
@EnableCaching
@RestController
public class SpringShop {
    private static final Map<String, Integer> misses = new ConcurrentHashMap<>();
    private static String site;
    private static StringRedisTemplate redis;

    @Cacheable("prices")
    public String price(String item) {
        misses.merge(item, 1, Integer::sum);
        return "price of " + item;
    }

    @CacheEvict("prices")
    public void forgetPrice(String item) {}

    @CacheEvict(cacheNames = "prices", allEntries = true)
    public void forgetPrices() {}

    @GetMapping("/visit")
    public int visit(HttpSession session) {
        int visits = session.getAttribute("visits") instanceof Integer before ? before + 1 : 1;
        session.setAttribute("visits", visits);
        return visits;
    }

    /** As Spring Security does at a login. */
    @GetMapping("/login")
    public String login(HttpServletRequest request) {
        return request.changeSessionId();
    }

    @GetMapping("/logout")
    public void logout(HttpSession session) {
        session.invalidate();
    }

    @GetMapping("/shorten")
    public void shorten(HttpSession session) {
        session.setMaxInactiveInterval(3);
    }

    public static void main(String[] addresses) throws Exception {
        Checks.exitAtFirstException();
        var url = "--spring.data.redis.url=redis://" + addresses[0];
        try (var context = SpringApplication.run(SpringShop.class, url)) {
            site = "http://127.0.0.1:" + context.getEnvironment().getProperty("local.server.port");
            redis = context.getBean(StringRedisTemplate.class);
            var shop = context.getBean(SpringShop.class);
            var visitors = Stream.generate(() -> HttpClient.newBuilder().cookieHandler(new CookieManager()).build())
                    .limit(3)
                    .toList();

            int[] visits = new int[visitors.size()];
            int[] rounds = Checks.acrossFailover(visitors.size(), (thread, round) -> {
                visits[thread] = Integer.parseInt(Checks.persist(() -> get(visitors.get(thread), "/visit")));
                Checks.counted(visits[thread], round);
                checkHit(shop, thread + ":" + round);
            });
            checkCache(shop, Arrays.stream(rounds).sum());

            Checks.equal(sessions().size(), visitors.size());
            var renamed = "spring:session:sessions:" + get(visitors.get(0), "/login");
            Checks.equal(get(visitors.get(0), "/visit"), String.valueOf(visits[0] + 1));
            get(visitors.get(1), "/logout");
            get(visitors.get(2), "/shorten");
            Checks.waitUntil(() -> sessions().equals(Set.of(renamed)));
            Checks.equal(get(visitors.get(1), "/visit"), "1");
            Checks.equal(get(visitors.get(2), "/visit"), "1");
        }
    }

    private static void checkHit(SpringShop shop, String item) throws Exception {
        // Spring Cache writes in the background, so the failover can lose a write without an error.
        Checks.waitUntil(() -> Checks.persist(() -> {
            Checks.equal(shop.price(item), "price of " + item);
            return redis.hasKey("prices::" + item);
        }));
        int before = misses.get(item);
        Checks.equal(Checks.persist(() -> shop.price(item)), "price of " + item);
        Checks.equal(misses.get(item), before);
    }

    private static void checkCache(SpringShop shop, int items) throws Exception {
        Checks.equal(redis.keys("prices::*").size(), items);
        shop.forgetPrice("0:1");
        Checks.waitUntil(() -> redis.keys("prices::*").size() == items - 1);
        shop.forgetPrices();
        Checks.waitUntil(() -> redis.keys("prices::*").isEmpty());
        misses.clear();
        Checks.equal(shop.price("1:1"), "price of 1:1");
        Checks.equal(misses, Map.of("1:1", 1));
    }

    private static Set<String> sessions() {
        return redis.keys("spring:session:*");
    }

    private static String get(HttpClient visitor, String path) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(site + path)).build();
        var response = visitor.send(request, HttpResponse.BodyHandlers.ofString());
        if (response.statusCode() != 200) {
            throw new IOException("status " + response.statusCode());
        }
        return response.body();
    }
}
