package memory

import "container/list"

// User records that a producer, consumer or reader of a connection keeps a topic loaded. Unless the
// topic is pinned, the connection that has used it longest is charged its share of the topic's
// memory, so that a client cannot keep large topics loaded with small objects. The zero value records nothing.
type User struct {
	account *Account
	element *list.Element
}

// userList holds the users of a topic. Account.mu guards it.
type userList struct {
	all        list.List // the *Client of each User, oldest first
	oldest     *Client   // the one that has had users for the longest time, or nil
	ofOldest   int64     // the users that it has
	attributed int64     // the bytes that are attributed to it
}

// AddUser adds the connection of o, if it has one, to the users of a topic's account. The caller must
// call Remove once.
func (a *Account) AddUser(o *Owner) User {
	if o == nil {
		return User{}
	}

	a.limiter.holders.mu.Lock()
	c := o.client
	a.limiter.holders.mu.Unlock()
	if c == nil {
		return User{}
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	if a.users == nil {
		a.users = &userList{}
	}

	u := User{a, a.users.all.PushBack(c)}
	a.countUserLocked(c, 1)

	return u
}

// Remove ends the use.
func (u User) Remove() {
	if a := u.account; a != nil {
		a.mu.Lock()
		defer a.mu.Unlock()

		a.countUserLocked(a.users.all.Remove(u.element).(*Client), -1)
	}
}

// countUserLocked updates the attribution after delta users of c have been added to the list.
func (a *Account) countUserLocked(c *Client, delta int64) {
	users := a.users
	if c == users.oldest {
		users.ofOldest += delta
	}

	if users.ofOldest == 0 {
		a.attributeLocked() // nothing remains with the previous one
		users.oldest = nil
		for e := users.all.Front(); e != nil; e = e.Next() {
			if users.oldest == nil {
				users.oldest = e.Value.(*Client)
			}

			if e.Value == users.oldest {
				users.ofOldest++
			}
		}
	}

	a.attributeLocked()
	if users.oldest == nil {
		a.users = nil
	}
}

// attributeLocked updates the bytes that are attributed to the oldest connection.
func (a *Account) attributeLocked() {
	users := a.users
	if users == nil {
		return
	}

	var bytes int64
	if users.ofOldest > 0 && !a.limiter.IsPinned(a) {
		bytes = a.Used() * users.ofOldest / int64(users.all.Len())
	}

	if bytes != users.attributed {
		users.oldest.add(resourceObjects, bytes-users.attributed)
		users.attributed = bytes
	}
}
