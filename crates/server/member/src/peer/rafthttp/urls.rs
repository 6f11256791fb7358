//! The choice among the peer URLs of a member.

use std::cell::RefCell;
use std::rc::Rc;

use transport::url::Url;

/// The peer URLs of a member, and the one in use.
#[derive(Debug)]
pub(crate) struct Urls {
    urls: Vec<Url>,
    picked: usize,
}

/// Shared by all tasks that dial one peer.
pub(crate) type Picker = Rc<RefCell<Urls>>;

impl Urls {
    pub(crate) fn new(urls: Vec<Url>) -> Urls {
        Urls { urls, picked: 0 }
    }

    pub(crate) fn all(&self) -> &[Url] {
        &self.urls
    }

    pub(crate) fn update(&mut self, urls: Vec<Url>) {
        if self.urls != urls {
            *self = Urls::new(urls);
        }
    }

    /// The URL in use; `None` if the member has none, and so cannot be reached.
    pub(crate) fn pick(&self) -> Option<Url> {
        self.urls.get(self.picked).cloned()
    }

    /// Switches to the next URL after `url` failed. Does nothing if another
    /// task has already switched.
    pub(crate) fn failed(&mut self, url: &Url) {
        if self.urls.get(self.picked) == Some(url) {
            self.picked = (self.picked + 1) % self.urls.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> Url {
        Url::parse(text).expect("a URL")
    }

    #[test]
    fn the_next_url_is_picked_once_whoever_says_that_one_failed() {
        let (one, two) = (url("http://a:1"), url("http://b:2"));
        let mut urls = Urls::new(vec![one.clone(), two.clone()]);
        assert_eq!(urls.pick(), Some(one.clone()));
        urls.failed(&one);
        urls.failed(&one);
        assert_eq!(urls.pick(), Some(two.clone()));
        urls.update(vec![one.clone(), two.clone()]);
        assert_eq!(urls.pick(), Some(two.clone()), "nothing has changed");
        urls.failed(&two);
        assert_eq!(urls.pick(), Some(one.clone()));
        urls.update(vec![two.clone()]);
        assert_eq!(urls.pick(), Some(two));
        assert_eq!(Urls::new(vec![]).pick(), None);
    }
}
