//! Headless Chromium, driven through the W3C WebDriver protocol of `chromedriver`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::client::{Process, Ui, request};

const ELEMENT_KEY: &str = "element-6066-11e4-a52e-4f735466cecf";

const ARGUMENTS: [&str; 10] = [
    "--headless",
    "--no-sandbox", // it does not start as root otherwise, and loads only our pages
    "--no-proxy-server",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--window-size=1200,900",
];

pub(super) struct Browser {
    driver_address: String,
    session: String,
    origin: String,
    _driver: Process,
}

impl Browser {
    /// Opens the URL that `ui` has printed. If there is no browser, prints that and returns `None`.
    pub(super) fn open(ui: &Ui) -> Option<Self> {
        Browser::start(format!("http://{}", ui.address)).inspect(|browser| browser.go(&format!("/?token={}", ui.token)))
    }

    /// Starts a browser for the site at `origin`. All names that end in `.test` lead to loopback.
    pub(super) fn start(origin: String) -> Option<Self> {
        let Ok(driver) =
            Command::new("chromedriver").arg("--port=0").stdout(Stdio::piped()).stderr(Stdio::null()).spawn()
        else {
            println!("skip: the web pages are not tested in a browser, because chromedriver is not installed");
            return None;
        };
        let mut driver = Process(driver);
        let lines = BufReader::new(driver.0.stdout.as_mut().unwrap()).lines();
        let port = lines
            .map(Result::unwrap)
            .find_map(|line| Some(line.split_once("successfully on port ")?.1.replace('.', "")));
        let driver_address = format!("127.0.0.1:{}", port.unwrap());
        let mut browser = Browser { driver_address, session: String::new(), origin, _driver: driver };
        let options = json!({"goog:chromeOptions": {"args": ARGUMENTS}, "goog:loggingPrefs": {"browser": "ALL"}, "acceptInsecureCerts": true});
        let session = browser.call("POST", "", &json!({"capabilities": {"alwaysMatch": options}})).unwrap();
        browser.session = format!("/{}", session["sessionId"].as_str().unwrap());
        Some(browser)
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Result<Value, Value> {
        let (line, host) =
            (format!("{method} /session{}{path}", self.session), format!("Host: {}", self.driver_address));
        let response = request(&self.driver_address, &line, &[host], &body.to_string());
        let value = serde_json::from_slice::<Value>(&response.body).unwrap()["value"].take();
        if response.status == 200 { Ok(value) } else { Err(value) }
    }

    pub(super) fn go(&self, path: &str) {
        self.call("POST", "/url", &json!({"url": format!("{}{path}", self.origin)})).unwrap();
    }

    pub(super) fn reload(&self) {
        self.call("POST", "/refresh", &json!({})).unwrap();
    }

    pub(super) fn go_back(&self) {
        self.call("POST", "/back", &json!({})).unwrap();
    }

    pub(super) fn evaluate(&self, expression: &str) -> Value {
        self.try_evaluate(expression).unwrap()
    }

    pub(super) fn try_evaluate(&self, expression: &str) -> Result<Value, Value> {
        self.call("POST", "/execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
    }

    /// Repeats `attempt` until it succeeds, because a page may still be loading or updating.
    #[track_caller]
    fn eventually<T>(&self, what: &str, attempt: impl Fn() -> Result<T, Value>) -> T {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            match attempt() {
                Ok(value) => return value,
                Err(error) => {
                    assert!(Instant::now() < deadline, "{what}: {error}\n{}", self.evaluate("document.body.innerText"))
                }
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    #[track_caller]
    fn use_element(&self, xpath: &str, action: &str, body: &Value) {
        self.eventually(xpath, || {
            let element = self.call("POST", "/element", &json!({"using": "xpath", "value": xpath}))?;
            self.call("POST", &format!("/element/{}/{action}", element[ELEMENT_KEY].as_str().unwrap()), body)
        });
    }

    /// Clicks the first link or button in the page's content whose text contains `label`.
    #[track_caller]
    pub(super) fn click(&self, label: &str) {
        self.click_xpath(&format!("//main//*[self::a or self::button][contains(., '{label}')]"));
    }

    #[track_caller]
    pub(super) fn click_xpath(&self, xpath: &str) {
        self.use_element(xpath, "click", &json!({}));
    }

    /// Types into the field with this name.
    #[track_caller]
    pub(super) fn fill(&self, field: &str, text: &str) {
        self.use_element(&format!("//input[@name='{field}']"), "value", &json!({"text": text}));
    }

    /// Presses a key, where `\n` is Enter.
    pub(super) fn press(&self, key: char) {
        let key = if key == '\n' { '\u{e007}' } else { key };
        let strokes = ["keyDown", "keyUp"].map(|stroke| json!({"type": stroke, "value": key}));
        self.call("POST", "/actions", &json!({"actions": [{"type": "key", "id": "keys", "actions": strokes}]}))
            .unwrap();
    }

    /// Waits until the text of the element that `selector` finds contains `text`, and returns all of it.
    #[track_caller]
    pub(super) fn wait_for(&self, selector: &str, text: &str) -> String {
        self.eventually(text, || {
            let found = self.try_evaluate(&format!(
                "document.readyState == 'complete' && document.querySelector('{selector}').innerText"
            ))?;
            found.as_str().filter(|found| found.contains(text)).map(str::to_owned).ok_or(found)
        })
    }

    /// Emulates a phone or a desktop, with a light or a dark theme.
    pub(super) fn emulate(&self, width: u32, theme: &str) {
        let metrics = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": theme}]});
        for (command, parameters) in
            [("Emulation.setDeviceMetricsOverride", metrics), ("Emulation.setEmulatedMedia", media)]
        {
            self.call("POST", "/goog/cdp/execute", &json!({"cmd": command, "params": parameters})).unwrap();
        }
    }

    /// Asserts that the console shows no script error, no failed request and no violation of the content security policy.
    #[track_caller]
    pub(super) fn assert_console_is_empty(&self) {
        assert_eq!(self.call("POST", "/se/log", &json!({"type": "browser"})), Ok(json!([])));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.call("DELETE", "", &json!({})); // ends the browser's processes
    }
}
